package steps

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

func fileType() *Type {
	return &Type{
		Name: "file",
		Doc:  "A regular file: its content, mode and owner. The file is replaced atomically. Missing parent directories are created. Without a content argument, the step only manages the mode and owner of an existing file.",
		Attributes: []Attribute{
			{Name: "path", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path."},
			{Name: "content", Type: String, Doc: "The content. OpenTofu normalizes strings to NFC; use content_base64 or source for other bytes."},
			{Name: "content_base64", Type: String, check: checkBase64, Doc: "The content in base64, for binary files."},
			{Name: "source", Type: String, Local: true, Doc: "A local file with the content. Only its SHA-256 is stored."},
			{Name: "source_path", Type: String, check: checkPath, Doc: "A file on the host with the content, for example a sample configuration from a package. The step copies it again if either file changes. An earlier step can create it. It can be a symbolic link. The mode is not copied: if the content is secret, set mode."},
			{Name: "content_wo", Type: String, WriteOnly: true, Doc: "Secret content, which is never stored."},
			{Name: "mode", Type: String, Default: "0644", check: checkMode, same: canonical(fourDigits), Doc: `Octal mode as a string: "0640" or "640". With content_wo, the default is "0600". Without a content argument there is no default, and the file keeps its mode.`},
			ownerAttribute("owner"),
			ownerAttribute("group"),
			{Name: "follow", Type: Bool, Default: false, Doc: "If the path is a symbolic link, manage the file that it points to. If follow is false, the file replaces the link. A link that another user can change is refused."},
			validateAttribute(),
			reloadAttribute(),
			confirmAfterAttribute(),
			copiesAttribute(),
			keepCopiesAttribute(),
			{Name: "replace_in_place", Type: Bool, Default: false, Inert: true, Doc: "Write into the existing file instead of replacing it, for bind mounts. Readers can see a half-written file."},
			{Name: "directory_mode", Type: String, Inert: true, check: checkMode, Doc: "The mode of parent directories that the step creates. The default is 0755."},
			{Name: "allow_privileged", Type: Bool, Default: false, Inert: true, Doc: "Allow setuid and setgid modes, and files in /etc, /usr, /bin, /sbin and /lib that everybody can write."},
			stateAttribute("Whether the file should exist. absent removes a regular file or a symbolic link, but never what a link points to. Anything else at the path is an error."),
			onRemoveOrRestore("removes the file"),
			{Name: "sha256", Type: String, Computed: true, Doc: "SHA-256 of the content in hex. Null with content_wo."},
			{Name: "content_hmac", Type: String, Computed: true, HMACOf: "content_wo", Doc: "With content_wo, an HMAC of the path and the content."},
			{Name: "source_sha256", Type: String, Computed: true, Doc: "SHA-256 of the file at source_path in hex. Null if there is none."},
			{Name: "size", Type: Int, Computed: true, Doc: "Size in bytes."},
			unobservableAttribute(),
		},
		subject: func(args Values) string { return args.Text("path") },
		parse:   func(subject string) (Values, bool) { return Values{"path": subject}, checkPath(subject) == "" },
		named:   "path",
		paths:   pathArgument,
		check:   checkFile,
		defaults: func(configured, args Values) {
			switch {
			case configured["mode"] != nil:
			case configured["content_wo"] != nil:
				args["mode"] = "0600"
			case len(setArguments(configured, contentArguments())) == 0: // spec 003: what is not declared stays as it is
				delete(args, "mode")
			}
		},
		predict: predictFile,

		compared:      []string{"content", "content_base64", "mode", "owner", "group", "state"},
		want:          wantFile,
		reviewed:      []string{"sha256", "mode", "owner", "group"},
		observe:       observeFiles,
		dashIfMissing: true,
		needsText: func(args Values, r Reading) bool {
			stored := args.Text("sha256")
			return args.Has("content_hmac") || args.Has("content") && stored != "" && stored != r.Values["sha256"]
		},
		textFile: func(args Values) string {
			if args["content"] == nil && args["content_base64"] == nil && args["source"] == nil {
				return ""
			}
			return args.Text("path")
		},
		apply:  applyFile,
		remove: removeFile,
		note: func(s *Step) change {
			if !s.restores() {
				return change{}
			}
			return change{script: backupFile, args: []string{s.Args.Text("path"), s.followFlag()}}
		},
	}
}

func checkBase64(v any) string {
	if _, err := base64.StdEncoding.DecodeString(v.(string)); err != nil {
		return "not valid base64"
	}
	return ""
}

func validateAttribute() Attribute {
	return Attribute{Name: "validate", Type: String, WriteOnly: true, check: checkValidate, Doc: "A command that checks the new file before it replaces the old one. Each %s stands for the path of the new file; do not put it in single quotes. The command is not stored, so changing it has no effect on its own."}
}

func checkValidate(v any) string {
	if !strings.Contains(v.(string), "%s") {
		return "must contain %s, which stands for the path of the new file"
	}
	return ""
}

func copiesAttribute() Attribute {
	return Attribute{Name: "backup", Type: Bool, Default: false, Inert: true, Doc: "Whenever the content changes, keep the old file next to the new one, as NAME.conn3x-TIME.N~, where TIME is in UTC."}
}

func keepCopiesAttribute() Attribute {
	return Attribute{Name: "backup_keep", Type: Int, Inert: true, check: checkPositive, Doc: "How many of these copies to keep. The oldest are deleted first. By default, all are kept."}
}

func checkCopies(args Values, errs *ArgumentErrors) {
	if args["backup_keep"] != nil && args["backup"] != true && !args.IsUnknown("backup") {
		errs.add("backup_keep", "needs backup = true")
	}
}

// copies returns how many copies of old files the step keeps beside the file: "" for none, or "all".
func (s *Step) copies() string {
	switch {
	case !s.Args.Flag("backup"):
		return ""
	case s.Args.Has("backup_keep"):
		return valueText(s.Args["backup_keep"])
	}
	return "all"
}

// followFlag returns "f" if the step is about what a link at its path points to. A step with state = "absent" never is.
func (s *Step) followFlag() string { return flag(s.Args.Flag("follow") && !s.Args.IsAbsent(), "f") }

// contentArguments are the arguments that set a content. Only one of them is allowed.
func contentArguments() []string {
	return []string{"content", "content_base64", "source", "source_path", "content_wo"}
}

func checkFile(args Values, errs *ArgumentErrors) {
	checkAbsent(args, errs, append(contentArguments(), "mode", "owner", "group")...)
	checkAtMostOne(args, errs, contentArguments()...)
	checkCopies(args, errs)
	if args.IsAbsent() && args.Text("on_remove") == RestoreTarget {
		errs.add("on_remove", `cannot restore what state = "absent" has removed; to keep a copy of a file, set backup = true`)
	}
	if args.Flag("backup") && args["content_wo"] != nil {
		errs.add("backup", "cannot be used for secret content, because the copies would contain old secrets")
	}
	if args.Has("source_path") && args.Text("source_path") == args.Text("path") {
		errs.add("source_path", "must not be the same file as path")
	}
	mode, err := strconv.ParseUint(args.Text("mode"), 8, 16)
	if err != nil || args.Flag("allow_privileged") {
		return
	}
	if mode&0o6000 != 0 {
		errs.add("mode", "%s sets the setuid or setgid bit; to allow that, set allow_privileged = true", args.Text("mode"))
	}
	isPrivileged := func(dir string) bool { return strings.HasPrefix(args.Text("path"), dir) }
	if mode&0o002 != 0 && mode&0o1000 == 0 && slices.ContainsFunc([]string{"/etc/", "/usr/", "/bin/", "/sbin/", "/lib"}, isPrivileged) {
		errs.add("mode", "%s makes a system file writable by everyone; to allow that, set allow_privileged = true", args.Text("mode"))
	}
}

func predictFile(s *Step, computed Values) error {
	delete(computed, "content_hmac") // the provider sets it
	computed["unobservable"] = []string{}
	if s.Args.IsAbsent() {
		delete(computed, "sha256")
		delete(computed, "size")
		delete(computed, "source_sha256")
		return nil
	}
	if s.Args["source_path"] == nil {
		delete(computed, "source_sha256")
	} else if s.Args.IsUnknown("source_path") || s.isDue() || s.Prior["sha256"] != s.Prior["source_sha256"] {
		// An earlier step of the same apply can still change the source.
		computed["sha256"], computed["size"], computed["source_sha256"] = Unknown{}, Unknown{}, Unknown{}
		return nil
	}
	for _, name := range contentArguments() {
		if s.Args.IsUnknown(name) {
			computed["sha256"], computed["size"] = Unknown{}, Unknown{}
			if name == "content_wo" {
				delete(computed, "sha256")
			}
			return nil
		}
	}
	sum, size, ok, err := contentSum(s.Args)
	if err != nil || !ok {
		return err
	}
	computed["sha256"], computed["size"] = sum, size
	if s.Args.Has("content_wo") {
		delete(computed, "sha256")
	}
	return nil
}

// hasContent reports whether a step manages the content of its file, as configured or as stored. A download does.
func hasContent(args Values) bool {
	return args.Has("content_hmac") || args.Has("url") || slices.ContainsFunc(contentArguments(), args.Has)
}

// contentSum returns the SHA-256 and the size of the wanted content. ok is false if there is none.
func contentSum(args Values) (sum string, size int64, ok bool, err error) {
	r, err := openContent(args)
	if err != nil || r == nil {
		return "", 0, false, err
	}
	defer r.Close()
	hash := sha256.New()
	if size, err = io.Copy(hash, r); err != nil {
		return "", 0, false, fmt.Errorf("reading source: %w", err)
	}
	return hex.EncodeToString(hash.Sum(nil)), size, true, nil
}

// sumOf returns the SHA-256 of a text in hex.
func sumOf[T string | []byte](text T) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

// openContent returns the wanted content, or nil if the step has none.
func openContent(args Values) (io.ReadCloser, error) {
	switch {
	case args.Has("content"):
		return io.NopCloser(strings.NewReader(args.Text("content"))), nil
	case args.Has("content_wo"):
		return io.NopCloser(strings.NewReader(args.Text("content_wo"))), nil
	case args.Has("content_base64"):
		b, err := base64.StdEncoding.DecodeString(args.Text("content_base64"))
		return io.NopCloser(bytes.NewReader(b)), err
	case args.Has("source"):
		f, err := os.Open(args.Text("source"))
		if err != nil {
			return nil, fmt.Errorf("reading source: %w", err)
		}
		return f, nil
	}
	return nil, nil
}

func wantFile(s *Step) (Wanted, error) {
	if s.Args.IsAbsent() {
		return Wanted{Absent: true}, nil
	}
	want := Wanted{Values: s.Args.only("mode", "owner", "group")}
	if s.Args.Has("source_path") {
		want.Values["sha256"] = valueOf("source_sha256")
		return want, nil
	}
	sum, _, ok, err := contentSum(s.Args)
	switch {
	case err != nil:
		return want, err
	case !ok:
		want.Impossible = map[Action]string{Create: "the file does not exist, and the step has no content to create it with"}
	case s.Args.Has("content_wo"):
		want.Values["sha256"] = Secret(sum) // the hash of a secret would help to guess it
	default:
		want.Values["sha256"] = sum
	}
	return want, nil
}

// Reading

var readFiles = loadScript("file/read.sh")

// observeFiles reads steps whose target is a file.
func observeFiles(steps []*Step) query {
	var paths, args []string
	for _, s := range steps {
		paths = append(paths, s.Target())
		args = append(args, s.followFlag()+s.Target())
	}
	for _, s := range steps {
		if from := s.Args.Text("source_path"); from != "" {
			paths, args = append(paths, from), append(args, "f"+from)
		}
	}
	return query{script: lookAt(paths) + readFiles, args: args, read: func(out string) ([]Reading, error) {
		readings, err := parseFiles(out, len(args))
		if err != nil {
			return nil, err
		}
		readings, sources := readings[:len(steps)], readings[len(steps):]
		for i := range readings {
			if steps[i].Args.Text("source_path") != "" {
				readings[i].addSource(steps[i].Args.Text("source_path"), sources[0])
				sources = sources[1:]
			}
			switch r := &readings[i]; {
			case len(r.Unobservable) > 0 && hasContent(steps[i].Args):
				r.Err = fmt.Errorf("%s cannot be read by this login", steps[i].Target())
			case !r.Link:
			case steps[i].Args.IsAbsent():
				*r = Reading{Exists: true, Values: Values{"state": "present", "size": int64(0)}}
			case !hasContent(steps[i].Args):
				r.Err = errLink
			}
		}
		return readings, nil
	}}
}

// addSource adds the SHA-256 of the file at source_path to the reading of its copy.
func (r *Reading) addSource(path string, source Reading) {
	if r.Values == nil {
		r.Values = Values{}
	}
	r.Values["source_sha256"] = source.Values["sha256"]
	switch {
	case r.Err != nil:
	case source.Err != nil:
		r.Err = fmt.Errorf("source_path: %w", source.Err)
	case source.Obstacle != "":
		r.Err = fmt.Errorf("source_path: %s is %s", path, source.Obstacle)
	case len(source.Unobservable) > 0:
		r.Err = fmt.Errorf("source_path: %s cannot be read by this login", path)
	}
}

var errLink = errors.New("the path is a symbolic link, and the step has no content to replace it with; to manage the file that the link points to, set follow = true")

// parseFiles parses what readFiles prints for n files.
func parseFiles(out string, n int) ([]Reading, error) {
	lines := strings.SplitN(strings.TrimSuffix(out, "\n"), "\n", 3*n+1) // a file has at most three
	if len(lines) < n {
		return nil, errAnswer
	}
	kinds, rest := lines[:n], lines[n:]
	regular, readable := 0, 0
	for _, line := range kinds {
		switch kind, _, _ := strings.Cut(line, " "); kind {
		case "f":
			regular++
			readable++
		case "u":
			regular++
		}
	}
	if len(rest) != regular+readable {
		return nil, errAnswer // a file appeared or disappeared meanwhile
	}
	stats, sums := rest[:regular], rest[regular:]
	readings := make([]Reading, n)
	for i, line := range kinds {
		r := &readings[i]
		kind, facts, _ := strings.Cut(line, " ")
		sum := ""
		switch kind {
		case "-":
			continue
		case "l":
			r.Link = true
			continue
		case "r":
			r.Err = errors.New(facts)
			continue
		case "f", "u":
			facts, stats = stats[0], stats[1:]
			if kind == "f" {
				sum, sums = sums[0], sums[1:]
			}
		case "F":
			facts, sum, _ = strings.Cut(facts, ":")
			sum, _, _ = strings.Cut(sum, " ")
		case "U":
		case "x":
			if len(facts) != 4 {
				return nil, errAnswer
			}
			r.Obstacle = kindOf(facts)
			continue
		default:
			return nil, errAnswer
		}
		var err error
		if *r, err = regularFile(facts, sum); err != nil {
			return nil, err
		}
	}
	return readings, nil
}

// regularFile returns the reading of a file from the output of stat. sum is empty if the file cannot be read.
func regularFile(facts, sum string) (Reading, error) {
	w := strings.SplitN(facts, "/", 7) // mode, user ID, group ID, size, links, user and group; names can contain spaces
	if len(w) < 7 {
		return Reading{}, errAnswer
	}
	size, err := strconv.ParseInt(w[3], 10, 64)
	if err != nil {
		return Reading{}, errAnswer
	}
	r := Reading{
		Exists: true, Values: Values{"state": "present", "mode": fourDigits(w[0]), "owner": w[5], "group": w[6], "size": size},
		Also: map[string]string{"owner": w[1], "group": w[2]},
	}
	if sum == "" {
		r.Unobservable = []string{"content"}
	} else {
		r.Values["sha256"] = sum
	}
	return r, nil
}

// maxContent is the size of the largest file whose text is read. Of larger files, and of files that
// are not UTF-8, only the SHA-256 is known.
const maxContent = 1 << 20

// fetchContents reads the texts of files that needsText names, in one more round trip.
func (h *Host) fetchContents(ctx context.Context, steps []*Step, readings []Reading) error {
	b := newBatch()
	var wanted []*Reading
	for i, s := range steps {
		r := &readings[i]
		if s.Type.needsText == nil || r.Err != nil || !r.Exists || r.Values["size"].(int64) > maxContent || len(r.Unobservable) > 0 || !s.Type.needsText(s.Args, *r) {
			continue
		}
		wanted = append(wanted, r)
		b.add(section{
			script: `locate "$1" "$2" && [ -f "./$base" ] && [ ! -L "./$base" ] && open_file && cat <&8`,
			args:   []string{s.Args.Text("path"), s.followFlag()},
			raw:    true,
		})
	}
	if len(wanted) == 0 {
		return nil
	}
	answers, _, err := b.run(ctx, h, script{limit: readLimit, again: true})
	if err != nil {
		return err
	}
	for i, r := range wanted {
		if answers[i].code != 0 || len(answers[i].out) > maxContent {
			return errAnswer // the file was removed or replaced, so it is read again
		}
		r.Content = []byte(answers[i].out)
		if utf8.ValidString(answers[i].out) {
			r.Values["content"] = answers[i].out
		}
	}
	return nil
}

// Writing

// A step can keep old files in two places. The function backup keeps one in stateDir, for on_remove = "restore". The
// function copy keeps them beside the file, for the argument backup = true.

var (
	backupFunction = loadScript("file/backup.sh")
	backupFile     = backupFunction + loadScript("file/unchanged.sh")
	copyFunction   = loadScript("file/copy.sh")
)

// fillFromStdin defines fill, which writes the new content of a file to $new, open as descriptor 9.
const fillFromStdin = "fill() { cat >&9; }\n"

// newFile describes a file to write.
type newFile struct {
	path               string
	follow             bool   // if a symbolic link is at the path, write the file that it points to
	mode, owner, group string // empty to keep those of the old file
	sum                string // the SHA-256 of the new content, or empty to keep the content
	fill               string // defines the shell function that writes the new content to $new, open as descriptor 9
	was                string // the SHA-256 that the old file must still have, "none" if there must be none, or empty
	directories        string // the mode of missing directories, by default 755
	check              string // a command that checks the new file
	secret             bool   // the output of check is not shown, and only the owner can read a file without a mode
	inPlace            bool   // write into the old file
	copies             string // how many old files to keep beside the new one, as Step.copies returns it
	replaced           string // what to keep for a restore instead of the old file
}

// script returns the script that writes the file.
func (f newFile) script() string {
	fallback := "0644"
	if f.secret {
		fallback = "0600"
	}
	return declare(map[string]string{
		"path": f.path, "follow": flag(f.follow, "f"), "mode": f.mode, "owner": f.owner, "group": f.group, "fallback": fallback,
		"sum": f.sum, "was": f.was, "directories": f.directories, "check": f.check, "secret": flag(f.secret, "s"),
		"inplace": flag(f.inPlace, "i"), "copies": f.copies, "replaced": f.replaced,
	}) + f.fill + fileScript
}

var (
	fileScript   = backupFunction + copyFunction + loadScript("file/write.sh")
	fillFromHost = loadScript("file/fill.sh")
)

// copyLimit is for copying a file to its host. A dead connection ends much earlier.
const copyLimit = 2 * time.Hour

func applyFile(ctx context.Context, h *Host, s *Step, before Reading, plan Plan) (*Reading, error) {
	args := s.Args
	if plan.Action == Delete {
		return h.change(ctx, s, string(plan.Action), change{
			script: findFile + deleteFound, args: []string{args.Text("path"), "", "", "l", s.copies()},
		})
	}
	c := change{}
	file := newFile{
		path: args.Text("path"), follow: args.Flag("follow"), mode: args.Text("mode"), owner: args.Text("owner"), group: args.Text("group"),
		fill: fillFromStdin, directories: args.Text("directory_mode"), check: validateCommand(args), secret: args.Has("content_wo"),
		inPlace: args.Flag("replace_in_place"), copies: s.copies(),
	}
	switch {
	case !plan.changes("sha256"):
	case args.Has("source_path"):
		sum, ok := before.Values["source_sha256"].(string)
		if !ok {
			return nil, fmt.Errorf("writing %s on %q: there is no file at source_path, %s", s.Name, h.cfg.Name, args.Text("source_path"))
		}
		file.sum, c.limit = sum, copyLimit
		file.fill = "source=" + quote(args.Text("source_path")) + "\n" + fillFromHost
	default:
		var err error
		if file.sum, _, _, err = contentSum(args); err != nil {
			return nil, err
		}
		r, err := openContent(args)
		if err != nil {
			return nil, err
		}
		defer r.Close()
		c.limit, c.input = copyLimit, r
	}
	c.script = file.script()
	return h.change(ctx, s, string(plan.Action), c)
}

// validateCommand returns the command with a variable for the path. Its name is one that the command does not use itself.
func validateCommand(args Values) string {
	return strings.ReplaceAll(args.Text("validate"), "%s", `"$TF_HOSTS_NEW"`)
}

// Removing

var (
	findFile     = loadScript("file/find.sh")
	deleteFound  = copyFunction + loadScript("file/remove.sh")
	restoreFound = loadScript("file/restore.sh")
)

func removeFile(s *Step, how string) change {
	c := change{script: findFile + deleteFound, args: []string{s.Args.Text("path"), s.followFlag(), s.Args.Text("sha256")}}
	if how == RestoreTarget {
		c.script = findFile + restoreFound
	}
	return c
}
