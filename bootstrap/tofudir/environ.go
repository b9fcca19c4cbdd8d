package tofudir

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/mattn/go-shellwords"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// getenv returns the value of a variable in an environment, or "".
func getenv(environ []string, name string) string {
	for _, kv := range slices.Backward(environ) {
		if value, ok := strings.CutPrefix(kv, name+"="); ok {
			return value
		}
	}
	return ""
}

// Environ returns the environment of a caller in dir for OpenTofu, without the variables that tf-hosts handles itself.
func Environ(environ []string, dir string) []string {
	env := []string{"GOGC=400"} // makes plans of large fleets 20 % faster, but uses more memory; a GOGC of the caller comes later and wins
	for _, kv := range environ {
		name, value, _ := strings.Cut(kv, "=")
		switch name {
		case "TF_WORKSPACE", "TF_DATA_DIR", "TF_VAR_nodes", "TF_HOSTS_SOCK", "TF_VERB", "CONN3X_HMAC_KEY":
			continue
		case "TF_PLUGIN_CACHE_DIR", "TF_LOG_PATH":
			value = absolute(dir, value)
		case "TF_CLI_CONFIG_FILE", "TERRAFORM_CONFIG":
			// OpenTofu treats a missing file as empty, but prints a warning in front of every JSON document.
			value = absolute(dir, value)
			if value != "" && !exists(value) {
				value = os.DevNull
			}
		}
		if !strings.HasPrefix(name, "TF_HTTP_") && !strings.HasPrefix(name, "TF_CLI_ARGS") {
			env = append(env, name+"="+value)
		}
	}
	return append(env, "TF_IN_AUTOMATION=1", "TF_INPUT=0")
}

func absolute(dir, path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func (w *Dir) setEnviron(g Graph) (err error) {
	data := filepath.Base(w.tree.DataDir()) // relative, so that a provisioner that runs tofu elsewhere does not get our backend
	if w.overlay != nil {
		data = w.overlay.shownData()
	}
	var variable []string
	if !g.NodesInPlan {
		variable, _, err = setup.NodesVariable(w.tree.GeneratedDir(), g.Nodes)
	}
	w.env = slices.Concat(Environ(w.cfg.Environ, w.cfg.CallerDir), g.Endpoint.Env(), variable,
		// abspath keeps the links in PWD, as after "cd", if it names the directory in which OpenTofu runs.
		[]string{"TF_DATA_DIR=" + data, "PWD=" + cmp.Or(w.tree.Root, w.tree.Dir)})
	return err
}

const reattachVariable = "TF_REATTACH_PROVIDERS"

// withOwnProviders adds the providers that the user runs in a debugger to our TF_REATTACH_PROVIDERS=….
func withOwnProviders(variable string, environ []string) string {
	own := getenv(environ, reattachVariable)
	if own == "" {
		return variable
	}
	return reattachVariable + "=" + gjson.Get("["+own+","+getenv([]string{variable}, reattachVariable)+"]", "@join").Raw
}

// EnvArgs returns the arguments that TF_CLI_ARGS and TF_CLI_ARGS_name add to a command of OpenTofu, such as "state list".
func EnvArgs(environ []string, command string) ([]string, error) {
	own, first := splitVariable(environ, "TF_CLI_ARGS_"+strings.NewReplacer(" ", "_", "-", "_").Replace(command))
	all, second := splitVariable(environ, "TF_CLI_ARGS")
	return append(own, all...), errors.Join(first, second)
}

func splitVariable(environ []string, name string) ([]string, error) {
	words, err := shellwords.Parse(getenv(environ, name))
	if err != nil {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "check its quotes", fmt.Errorf("invalid %s: %w", name, err))
	}
	return words, nil
}

// initFlags returns the flags in TF_CLI_ARGS_init. It refuses those about the backend.
func initFlags(environ []string) ([]string, error) {
	flags, err := splitVariable(environ, "TF_CLI_ARGS_init")
	for _, flag := range flags {
		switch name, _, _ := strings.Cut(strings.TrimLeft(flag, "-"), "="); name {
		case "backend", "backend-config", "cloud", "migrate-state", "force-copy", "from-module", "get":
			return nil, tfhosts.WithExit(tfhosts.ExitUsage, `remove this flag; "state" or "http_backend" in the setup file, or TF_HTTP_*, name the place of the state`,
				fmt.Errorf("TF_CLI_ARGS_init: -%s is not supported: tf-hosts sets up the backend and the modules", name))
		}
	}
	return flags, err
}

// minPersist is the lowest TF_STATE_PERSIST_INTERVAL; OpenTofu panics below it.
const minPersist = 20

// CheckEnviron refuses the variables of OpenTofu that cannot work. The error names all of them.
func CheckEnviron(environ []string) error {
	_, err := initFlags(environ)
	if name := getenv(environ, "TF_WORKSPACE"); name != "" && name != "default" {
		err = errors.Join(err, tfhosts.WithExit(tfhosts.ExitUsage, "unset it, and "+language.SetupPerEnvironment,
			fmt.Errorf("TF_WORKSPACE selects the workspace %q, but tf-hosts has no workspaces", name)))
	}
	interval := getenv(environ, "TF_STATE_PERSIST_INTERVAL")
	if n, _ := strconv.Atoi(interval); interval != "" && n < minPersist {
		err = errors.Join(err, tfhosts.WithExit(tfhosts.ExitUsage, "",
			fmt.Errorf("invalid TF_STATE_PERSIST_INTERVAL %q: must be %d seconds or more", interval, minPersist)))
	}
	return err
}
