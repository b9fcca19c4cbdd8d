package steps

import (
	"cmp"
	"strings"
)

func archiveType() *Type {
	return &Type{
		Name: "archive",
		Doc:  "Unpacks an archive that is on the host, for example from a download step. Existing files are overwritten, and existing directories keep their modes. The unpacked files belong to the user who unpacks them, and nobody else can write to them. The step does not notice later changes to the unpacked files, and leaves them on the host when you remove it. If root unpacks the archive of another user, it must not contain device files or setuid programs, and the directory must not contain links to directories outside of it.",
		Attributes: []Attribute{
			{Name: "src", Type: String, Required: true, check: checkPath, Doc: "Absolute path of the archive. A name that ends with .zip needs unzip on the host; everything else is unpacked with tar. In a directory where anybody can create files, such as /tmp, the archive must belong to root."},
			{Name: "dest", Type: String, Required: true, check: checkDirectory, Doc: "The directory to unpack into. It is created if it does not exist."},
			{Name: "creates", Type: String, Required: true, check: checkPath, Doc: "A path that exists once the archive is unpacked. While it exists, the archive is unpacked again only if an argument or the content of src changes. You can delete src afterwards."},
			triggersAttribute("When it changes, the archive is unpacked again. You need it if a command replaces src in the same apply."),
			{Name: "sha256", Type: String, Computed: true, Doc: "SHA-256 of the archive that was unpacked, in hex."},
			{Name: "source_sha256", Type: String, Computed: true, Doc: "SHA-256 of the file at src. If there is none, it equals sha256."},
		},
		subject: func(args Values) string { return "archive:" + args.Text("creates") },
		target:  func(args Values) string { return args.Text("creates") },
		predict: func(s *Step, computed Values) error {
			if s.isDue() || s.Prior["sha256"] != s.Prior["source_sha256"] {
				computed["sha256"], computed["source_sha256"] = Unknown{}, Unknown{}
			}
			return nil
		},

		want: func(s *Step) (Wanted, error) {
			return Wanted{Values: Values{"sha256": valueOf("source_sha256")}, Act: !s.Stateless && s.Prior != nil && s.isDue()}, nil
		},
		queue:   "archive",
		observe: each(readArchive, func(s *Step) []string { return []string{s.Args.Text("creates"), s.receiptKey(), s.Args.Text("src")} }, parseArchive),
		note: func(s *Step) change {
			return change{script: readArchive + `[ -e "$backup.sum" ] || ! keeps || archive_sum "$1" >"$backup.sum"` + "\n", args: []string{s.Args.Text("src")}}
		},
		change: func(s *Step, _ Plan) change {
			return change{script: declare(map[string]string{"close": closeFiles}) + unpack, limit: copyLimit, args: []string{s.Args.Text("src"), s.Args.Text("dest"), s.Args.Text("creates")}}
		},
	}
}

var readArchive = loadScript("archive/read.sh")

func parseArchive(s *Step, out string) Reading {
	out, unpacked, recorded := strings.Cut(out, "\n=")
	exists, source, _ := strings.Cut(out, "\n")
	if !recorded { // creates was there before the step
		unpacked = source
	}
	r := parseExists(s, exists)
	r.Values = Values{"sha256": unpacked, "source_sha256": cmp.Or(source, unpacked)}
	return r
}

// closeFiles is a command that reads paths. Then only their owners can write to the files and directories there.
const closeFiles = `tr '\n' '\0' | xargs -0r /bin/sh -c 'find "$@" -prune ! -type l -exec chmod go-w {} +' sh 2>/dev/null`

var unpack = loadScript("archive/unpack.sh")
