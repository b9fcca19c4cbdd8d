package tofudir

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/tidwall/gjson"
	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// When OpenTofu applies a plan, it reads the files of file("motd") and similar functions
// again. If a file has changed, OpenTofu stops in the middle and reports a bug in the
// provider. So a plan contains a hash of each file that the circuits may read, and an
// apply compares the hashes before it changes anything.

// readsEntry is the entry of a plan with the hashes. OpenTofu ignores it.
const readsEntry = "tf-hosts-reads"

// hashReads returns the hashes of the configuration and of the files that it may read, except the plan itself.
// The names are those in the directory of OpenTofu, which are the same on all machines.
func (w *Dir) hashReads(except string) map[string]string {
	hashes := map[string]string{}
	if w.circuits == nil {
		return hashes
	}
	for _, f := range w.tree.Files().Files {
		for _, pattern := range append([]string{filepath.Base(f.Name), "*override.t*"}, f.Reads...) { // a new override file changes blocks too
			base := w.tree.Folder(f.Name)
			for _, other := range []string{"/", "~/"} {
				if rest, ok := strings.CutPrefix(pattern, other); ok {
					base = other
					pattern = rest
				}
			}
			for strings.HasPrefix(pattern, "../") {
				base = w.tree.Options.Parent(base)
				pattern = strings.TrimPrefix(pattern, "../")
			}
			names, _ := fs.Glob(os.DirFS(w.readPath(base)), pattern) // an invalid pattern matches no file
			for _, name := range names {
				name = filepath.Join(base, name)
				if info, err := os.Lstat(w.readPath(name)); err != nil || hashes[name] != "" || language.IsGenerated(filepath.Dir(w.readPath(name)), fs.FileInfoToDirEntry(info)) {
					continue
				}
				if file := w.readPath(name); IsFile(file) && !sameFile(file, except) {
					hashes[name] = hashOf(file)
				}
			}
		}
	}
	return hashes
}

// isConfiguration reports whether a file is part of the configuration, whose text is in
// the plan itself.
func isConfiguration(path string) bool {
	for _, suffix := range []string{".tf", ".tofu", ".tf.json", ".tofu.json", ".circuit.hcl"} {
		if strings.HasSuffix(path, suffix) {
			return true
		}
	}
	return false
}

// readPath returns the path on this machine of a file that is named in a plan.
func (w *Dir) readPath(name string) string {
	if rest, ok := strings.CutPrefix(name, "~"); ok {
		home, _ := os.UserHomeDir() // without a home the file does not exist
		return filepath.Join(home, rest)
	}
	return absolute(w.tree.Dir, name)
}

// hashOf returns a hash of only 16 bits. That is enough to find a change, but not to
// check guesses of a password in the file.
func hashOf(path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		return "gone"
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:2])
}

// addReads adds the hashes to a plan.
func (w *Dir) addReads(plan string, hashes map[string]string) error {
	if len(hashes) == 0 {
		return nil
	}
	return w.AddNote(plan, readsEntry, hashes)
}

// AddNote adds a value to a plan, as an entry that OpenTofu ignores. It is not encrypted.
func (w *Dir) AddNote(plan, name string, value any) error {
	plan, err := filepath.EvalSymlinks(plan)
	if err != nil {
		return fmt.Errorf("adding hashes to the plan: %w", err)
	}
	text, err := os.ReadFile(plan)
	if err == nil {
		text, err = withNote(text, name, value)
	}
	if err != nil {
		return fmt.Errorf("adding hashes to the plan: %w", err)
	}
	return durable.Replace(plan, text, 0o600, "plan.reads", w.cfg.Fault)
}

// withNote adds an entry to the text of a plan: a ZIP archive, or a JSON object where
// it is encrypted.
func withNote(plan []byte, name string, value any) ([]byte, error) {
	if !bytes.HasPrefix(plan, []byte("PK")) {
		return sjson.SetBytes(plan, name, value)
	}
	old, err := zip.NewReader(bytes.NewReader(plan), int64(len(plan)))
	if err != nil {
		return nil, err
	}
	var b bytes.Buffer
	w := zip.NewWriter(&b)
	for _, f := range old.File {
		if err := w.Copy(f); err != nil {
			return nil, err
		}
	}
	entry, err := w.Create(name)
	if err == nil {
		err = json.NewEncoder(entry).Encode(value)
	}
	err = errors.Join(err, w.Close())
	return b.Bytes(), err
}

// noteOf decodes an entry of withNote into value, if the plan has it.
func noteOf(plan []byte, name string, value any) error {
	text := []byte(gjson.GetBytes(plan, name).Raw)
	if bytes.HasPrefix(plan, []byte("PK")) {
		archive, err := zip.NewReader(bytes.NewReader(plan), int64(len(plan)))
		if err != nil {
			return err
		}
		text, err = fs.ReadFile(archive, name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if len(text) == 0 {
		return nil
	}
	return json.Unmarshal(text, value)
}

// ReadNote decodes a value of AddNote, if the plan has it.
func ReadNote(plan, name string, value any) error {
	text, err := os.ReadFile(plan)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // OpenTofu reports it
	}
	if err == nil {
		err = noteOf(text, name, value)
	}
	if err != nil {
		return fmt.Errorf("reading the plan %q: %w", plan, err)
	}
	return nil
}

// readHashes returns the hashes in the file of a plan.
func readHashes(plan string) (hashes map[string]string, err error) {
	err = ReadNote(plan, readsEntry, &hashes)
	return hashes, err
}

// CheckReads refuses a plan if a file that was read for it has changed since.
func (w *Dir) CheckReads(plan string) error {
	hashes, err := readHashes(plan)
	if err != nil {
		return err
	}
	var changed []string
	for _, name := range tfhosts.SortedNames(hashes) {
		if !isConfiguration(name) && hashOf(w.readPath(name)) != hashes[name] {
			changed = append(changed, w.tree.SourcePath(name))
		}
	}
	if len(changed) == 0 {
		return nil
	}
	return tfhosts.WithExit(tfhosts.ExitFailed, "nothing was deployed; make a new plan and apply that",
		fmt.Errorf("%s changed since the plan was made: %s", english.PluralWord(len(changed), "a file", "files"), strings.Join(changed, ", ")))
}
