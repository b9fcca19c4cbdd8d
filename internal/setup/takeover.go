package setup

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Takeover replaces the backend block of the root module with the setting "state". The state stays where it is.
type Takeover struct {
	language.Backend
	Address string
	// Unused are the arguments of the block that the address cannot express.
	Unused []string
}

// needlessArgument matches the arguments of a backend that only describe what tf-hosts does anyway.
var needlessArgument = regexp.MustCompile(`^(skip_.*|use_lockfile|use_path_style|force_path_style|max_retries|index_name|workspace_key_prefix)$`)

// FindTakeover returns the takeover of a backend "s3" or "pg" block in the root module, or nil if there is no such block.
func (f *File) FindTakeover(env Environment) (*Takeover, error) {
	l := loader{env: env, setup: &tfhosts.Setup{Dir: filepath.Dir(f.Path)}}
	l.circuits(f.doc)
	dir := l.setup.RootModule
	blocks, err := language.ReadBackends(dir)
	if dir == "" || errors.Is(err, os.ErrNotExist) || err == nil && (len(blocks) != 1 || blocks[0].Type != "s3" && blocks[0].Type != "pg") {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	t := &Takeover{Backend: blocks[0]}
	selected, _ := os.ReadFile(filepath.Join(dir, ".terraform", "environment")) // missing for the default workspace
	err = t.setAddress(env, cmp.Or(env.getenv("TF_WORKSPACE"), strings.TrimSpace(string(selected)), "default"))
	if has := gjson.ParseBytes(f.text); err == nil && (namesServer(has.Value()) || cmp.Or(f.doc.State, t.Address) != t.Address) {
		err = errors.New("the setup file names another place for the state")
	}
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `set "state" in the setup file yourself, and remove the block`, fmt.Errorf("taking over the backend block in %s: %w", t.File, err))
	}
	return t, nil
}

// setAddress translates the block. As in OpenTofu, variables complete it.
func (t *Takeover) setAddress(env Environment, workspace string) (err error) {
	take := func(name string) string {
		if slices.Contains(t.Others, name) || slices.Contains(t.Others, strings.Split(name, ".")[0]) {
			err = cmp.Or(err, fmt.Errorf("%s is not a constant", name))
		}
		defer delete(t.Values, name)
		return t.Values[name]
	}
	var u *url.URL
	var query map[string]string
	if t.Type == "s3" {
		bucket, key := take("bucket"), take("key")
		if workspace != "default" && key != "" {
			key = cmp.Or(take("workspace_key_prefix"), "env:") + "/" + workspace + "/" + key
		}
		u = &url.URL{Scheme: "s3", Host: bucket, Path: "/" + key}
		query = map[string]string{"endpoint": cmp.Or(take("endpoints.s3"), take("endpoint")), "region": take("region"), "profile": take("profile")}
	} else {
		text := cmp.Or(take("conn_str"), env.getenv("PG_CONN_STR"))
		if u, _ = url.Parse(text); u == nil || !tfhosts.IsStore(text) {
			return cmp.Or(err, errors.New("conn_str is not a postgres:// URL"))
		}
		if _, ok := u.User.Password(); ok {
			u.User, t.Unused = url.User(u.User.Username()), []string{"the password (set PGPASSWORD)"}
		}
		query = map[string]string{"schema": cmp.Or(take("schema_name"), env.getenv("PG_SCHEMA_NAME")), "table": cmp.Or(take("table_name"), env.getenv("PG_TABLE_NAME"))}
		if workspace != "default" {
			query["workspace"] = workspace
		}
	}
	values := u.Query()
	for key, value := range query {
		if value != "" {
			values.Set(key, value)
		}
	}
	u.RawQuery = strings.NewReplacer("%3A", ":", "%2F", "/").Replace(values.Encode())
	t.Address = u.String()
	t.Unused = slices.DeleteFunc(slices.Concat(t.Unused, tfhosts.SortedNames(t.Values), slices.Sorted(slices.Values(t.Others))), needlessArgument.MatchString)
	var found problems
	found.checkStore(field{t.Address, "its address"})
	return cmp.Or(err, found.err(t.File))
}

// TakeOver adds the address to the setup file, and then removes the block. If it is interrupted, it can be repeated.
func (f *File) TakeOver(t *Takeover) error {
	if f.doc.State == "" {
		if err := f.Write(insert(f.text, gjson.ParseBytes(f.text), 1, map[string]any{"state": t.Address})); err != nil {
			return err
		}
	}
	target, err := filepath.EvalSymlinks(t.File)
	var info os.FileInfo
	if err == nil {
		info, err = os.Stat(target)
	}
	if err != nil {
		return fmt.Errorf("removing the backend block: %w", err)
	}
	return durable.Replace(target, t.Without, info.Mode().Perm(), "init", nil)
}
