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
	"strconv"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Takeover replaces the backend block of the root module with the setting "state" or "http_backend". The state stays where it is.
type Takeover struct {
	language.Backend
	// Address is the value of "state", for a block of the type "s3" or "pg".
	Address string
	// HTTP is the value of "http_backend", for a block of the type "http".
	HTTP map[string]any
	// Unused are the arguments of the block that the address cannot express.
	Unused []string
}

// needlessArgument matches the arguments of a backend that only describe what tf-hosts does anyway.
var needlessArgument = regexp.MustCompile(`^(skip_.*|use_lockfile|use_path_style|force_path_style|max_retries|index_name|workspace_key_prefix)$`)

// FindTakeover returns the takeover of a backend "http", "s3" or "pg" block in the root module, or nil if there is no such block.
func (f *File) FindTakeover(env Environment) (*Takeover, error) {
	l := loader{env: env, setup: &tfhosts.Setup{Dir: filepath.Dir(f.Path)}}
	l.circuits(f.doc)
	dir := l.setup.RootModule
	blocks, err := language.ReadBackends(dir)
	if dir == "" || errors.Is(err, os.ErrNotExist) || err == nil && (len(blocks) != 1 || !slices.Contains([]string{"http", "s3", "pg"}, blocks[0].Type)) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	t := &Takeover{Backend: blocks[0]}
	if t.Type == "http" {
		return t, t.setHTTP(env, gjson.ParseBytes(f.text))
	}
	workspace := selectedWorkspace(env, dir)
	err = t.setAddress(env, workspace)
	if err == nil && workspace != "default" { // the block also leads to the states of the other workspaces
		hint := tfhosts.Say(language.SetupPerEnvironment).Say("for this workspace, set " + t.Setting()).
			Say(`when each workspace has its setup, select the workspace "default", and remove the block`)
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, hint,
			fmt.Errorf("taking over the backend block in %s: the workspace %q is selected, but tf-hosts has no workspaces", t.File, workspace))
	}
	if has := gjson.ParseBytes(f.text); err == nil && (namesServer(has.Value()) || cmp.Or(f.doc.State, t.Address) != t.Address) {
		err = errors.New("the setup file names another place for the state")
	}
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `set "state" in the setup file yourself, and remove the block`, fmt.Errorf("taking over the backend block in %s: %w", t.File, err))
	}
	return t, nil
}

// selectedWorkspace returns the workspace that plain tofu would use in a root module.
func selectedWorkspace(env Environment, root string) string {
	data := cmp.Or(env.getenv("TF_DATA_DIR"), ".terraform")
	if !filepath.IsAbs(data) {
		data = filepath.Join(root, data)
	}
	selected, _ := os.ReadFile(filepath.Join(data, "environment")) // missing for the default workspace
	return cmp.Or(env.getenv("TF_WORKSPACE"), strings.TrimSpace(string(selected)), "default")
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

// Setting describes what replaces the block. It leaves out the values of http_backend, which may have tokens.
func (t *Takeover) Setting() string {
	if t.HTTP != nil {
		return `"http_backend"`
	}
	return fmt.Sprintf(`"state": %q`, t.Address)
}

// setHTTP translates a block of the type "http" for a setup file. It refuses each argument that would be lost with the block.
func (t *Takeover) setHTTP(env Environment, file gjson.Result) error {
	var found problems
	for _, name := range slices.Sorted(slices.Values(t.Others)) {
		found.add(name, "is not a constant, so remove it from the block", cmp.Or(backendArgumentWay(name), "set it in http_backend afterwards"))
	}
	t.HTTP = map[string]any{}
	headers := map[string]string{}
	has := file.Get("http_backend")
	for _, name := range tfhosts.SortedNames(t.Values) {
		value := t.Values[name]
		switch header, isHeader := strings.CutPrefix(name, "headers."); {
		case value == "", name == "skip_cert_verification" && value == "false":
			continue
		case isHeader:
			headers[header] = value
			t.HTTP["headers"] = headers
		default:
			t.HTTP[name] = found.httpArgument(name, value)
		}
		variable := "TF_HTTP_" + strings.ToUpper(name)
		if cmp.Or(env.getenv(variable), value) != value {
			found.add(name, "differs from "+variable+", which takes precedence in tf-hosts", "unset the variable")
		}
		if has.Exists() && has.Get(name).String() != value {
			found.add(name, "differs from http_backend in the setup file", "set it there, or remove it from the block")
		}
	}
	if cmp.Or(t.Values["address"], has.Get("address").Str, env.Value("TF_HTTP_ADDRESS")) == "" {
		found.add("address", "missing", "add the values of -backend-config to the block, or set their TF_HTTP_ variables")
	}
	if file.Get("state").Exists() {
		found.add("address", "the setup file names another place for the state", `remove "state" or the block`)
	}
	return found.err(t.File)
}

// httpArgument returns the value in http_backend for an argument of a backend "http" block.
func (p *problems) httpArgument(name, value string) any {
	switch name {
	case "username":
	case "address", "lock_address", "unlock_address":
		p.checkAddress(field{value, name})
	case "update_method", "lock_method", "unlock_method":
		if !methodForm.MatchString(value) {
			p.addf(name, "invalid HTTP method %q", value)
		}
	case "retry_max", "retry_wait_min", "retry_wait_max":
		n, err := strconv.Atoi(value)
		if err != nil || n < 0 {
			p.addf(name, "invalid number %q", value)
		}
		return n
	default:
		p.add(name, "is not supported in http_backend, so remove it from the block", backendArgumentWay(name))
	}
	return value
}

// TakeOver adds the setting to the setup file, and then removes the block. If it is interrupted, it can be repeated.
func (f *File) TakeOver(t *Takeover) error {
	key, value := "state", any(t.Address)
	if t.HTTP != nil {
		key, value = "http_backend", t.HTTP
	}
	if !gjson.GetBytes(f.text, key).Exists() {
		if err := f.Write(insert(f.text, gjson.ParseBytes(f.text), 1, map[string]any{key: value})); err != nil {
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
