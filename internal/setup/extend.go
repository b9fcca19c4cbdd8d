package setup

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// File is an existing setup file, to which tf-hosts adds nodes. It keeps the text of the user.
type File struct {
	Path string
	// target is Path without symbolic links.
	target string
	mode   fs.FileMode
	text   []byte
	doc    document
}

// ErrReadOnly means that a setup file cannot be changed.
var ErrReadOnly = errors.New("init cannot change it")

// ReadFile reads a setup file that can be changed. It does not check the settings in it.
func ReadFile(path string) (*File, error) {
	f := &File{Path: path}
	var info fs.FileInfo
	var err error
	if f.target, err = filepath.EvalSymlinks(path); err == nil {
		info, err = os.Stat(f.target)
	}
	if err == nil && !info.Mode().IsRegular() { // such as a pipe, which cannot be changed
		err = errors.New("not a regular file")
	}
	if err == nil {
		f.mode = info.Mode().Perm()
		f.text, err = os.ReadFile(f.target)
	}
	switch {
	case strings.HasPrefix(f.target, "/nix/store/"):
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "add the systems to the Nix file from which mkSetup creates the setup",
			fmt.Errorf("%q is in the Nix store, so %w", path, ErrReadOnly))
	case err != nil:
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("reading setup %q: %w", path, tfhosts.WithoutPath(err)))
	case f.mode&0o222 == 0:
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "", fmt.Errorf("%q is read-only, so %w", path, ErrReadOnly))
	}
	var found problems
	if value, ok := parse("$", f.text, &found); ok {
		object, isObject := value.(map[string]any)
		nodes, hasNodes := object["nodes"]
		if _, ok := nodes.(map[string]any); !isObject {
			found.add("$", "must be an object", "")
		} else if hasNodes && !ok {
			found.add("$.nodes", "must be an object", "")
		}
	}
	if err := found.err(path); err != nil {
		return nil, err
	}
	if err := decode(f.text, &f.doc); err != nil {
		return nil, fmt.Errorf("decoding setup %q: %w", path, err)
	}
	return f, nil
}

// Username returns the user that the file sets for all nodes, or "".
func (f *File) Username() string { return string(f.doc.SSH.Username) }

// RedeploysDrifted reports whether the file sets redeploy_drifted.
func (f *File) RedeploysDrifted() bool { return f.doc.Runner.RedeployDrifted }

// deploys reports whether a node has this nixos_conf.
func (f *File) deploys(conf string) bool {
	for _, n := range f.doc.Nodes {
		if strings.ReplaceAll(n.NixosConf, `"`, "") == strings.ReplaceAll(conf, `"`, "") {
			return true
		}
	}
	return false
}

// With returns the text of the file with the additions of a draft. Everything else in it stays as it is.
func (f *File) With(d *Draft) []byte {
	text := f.text
	if from := d.nodesFrom(); from != nil {
		text = insert(text, gjson.ParseBytes(text), 1, map[string]any{"nodes_from": from})
	}
	for _, name := range tfhosts.SortedNames(d.Changes) {
		for _, key := range tfhosts.SortedNames(d.Changes[name]) {
			text = set(text, "nodes."+gjson.Escape(name), key, d.Changes[name][key])
		}
	}
	added := map[string]any{}
	for name, n := range d.Entries() {
		node := *n
		if node.root && cmp.Or(f.Username(), "root") != "root" {
			node.Username = "root"
		}
		added[name] = node
	}
	if len(added) == 0 {
		return text
	}
	if object := gjson.GetBytes(text, "nodes"); object.Exists() {
		return insert(text, object, 2, added)
	}
	return insert(text, gjson.ParseBytes(text), 1, map[string]any{"nodes": added})
}

// set returns the text with a value for a key of a node's entry, which is at path.
func set(text []byte, path, key string, value any) []byte {
	if old := gjson.GetBytes(text, path+"."+key); old.Exists() {
		return slices.Concat(text[:old.Index], marshal(value, "", ""), text[old.Index+len(old.Raw):])
	}
	if entry := gjson.GetBytes(text, path); entry.IsObject() {
		return insert(text, entry, 3, map[string]any{key: value})
	}
	return text // Load reports an entry that is not an object
}

// Write replaces the file, unless somebody has changed it since it was read.
func (f *File) Write(text []byte) error {
	now, err := os.ReadFile(f.target)
	if err != nil {
		return fmt.Errorf("writing the setup file: %w", err)
	}
	if !bytes.Equal(now, f.text) {
		return tfhosts.WithExit(tfhosts.ExitFailed, "run the same command again", fmt.Errorf("%q was changed in the meantime", f.Path))
	}
	return durable.Replace(f.target, text, f.mode, "init", nil)
}

// insert returns the text with more members at the end of an object in it, indented as the others. depth is
// that of the members: 1 in the outermost object.
func insert(text []byte, object gjson.Result, depth int, added map[string]any) []byte {
	var lastKey, last gjson.Result
	object.ForEach(func(key, value gjson.Result) bool {
		lastKey, last = key, value
		return true
	})
	at, space, after := object.Index+1, " ", ""
	if last.Exists() {
		at = last.Index + len(last.Raw)
		key := lastKey.Index
		space = cmp.Or(string(text[len(bytes.TrimRight(text[:key], " \t\r\n")):key]), " ")
	} else if bytes.Contains(text, []byte("\n")) {
		space = "\n" + strings.Repeat("  ", depth)
		if rest := text[at:]; !bytes.Contains(rest[:bytes.IndexByte(rest, '}')], []byte("\n")) {
			after = "\n" + strings.Repeat("  ", depth-1)
		}
	}
	newline := strings.LastIndexByte(space, '\n')
	indent := space[newline+1:]
	var b bytes.Buffer
	b.Write(text[:at])
	for i, name := range tfhosts.SortedNames(added) {
		if i > 0 || last.Exists() {
			b.WriteByte(',')
		}
		b.WriteString(space)
		b.Write(marshal(name, "", ""))
		b.WriteString(": ")
		if newline < 0 {
			b.Write(marshal(added[name], "", ""))
			continue
		}
		value := marshal(added[name], indent, cmp.Or(indent[:len(indent)/depth], "  "))
		if strings.Contains(space, "\r\n") {
			value = bytes.ReplaceAll(value, []byte("\n"), []byte("\r\n"))
		}
		b.Write(value)
	}
	b.WriteString(after)
	b.Write(text[at:])
	return b.Bytes()
}

// marshal returns v as JSON, without the escapes for HTML. v has only strings, and structs and maps of them.
func marshal(v any, prefix, indent string) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent(prefix, indent)
	if err := e.Encode(v); err != nil { // strings always marshal
		panic(err)
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n"))
}
