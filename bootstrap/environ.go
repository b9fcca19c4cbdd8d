package bootstrap

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// setEnviron sets the environment of OpenTofu: that of the caller, without variables that would
// bypass tf-hosts.
func (w *workspace) setEnviron(endpoint relay.Endpoint, nodes map[string]tfhosts.Node) error {
	cliConfig := w.file("cli.tofurc")
	if err := os.WriteFile(cliConfig, nil, 0o600); err != nil {
		return fmt.Errorf("writing the CLI configuration of OpenTofu: %w", err)
	}
	variable, _, err := setup.NodesVariable(w.dir.RunPath, nodes)
	if err != nil {
		return err
	}
	w.env = []string{"GOGC=400"} // makes plans of large fleets 20 % faster, but uses more memory; a GOGC of the caller comes later and wins
	for _, kv := range w.Environ {
		k, v, _ := strings.Cut(kv, "=")
		switch {
		case strings.HasPrefix(k, "TF_HTTP_"), strings.HasPrefix(k, "TF_CLI_ARGS"), strings.HasPrefix(k, "TF_PLUGIN"),
			k == "TF_WORKSPACE", k == "TF_DATA_DIR", k == "TF_VAR_nodes", k == "TF_HOSTS_SOCK", k == "TF_VERB",
			k == "TF_INPUT", k == "TF_IN_AUTOMATION",
			k == "CONN3X_HMAC_KEY": // for the provider, which this process serves
		case k == "TF_CLI_CONFIG_FILE":
			if _, err := os.Stat(v); err == nil { // OpenTofu prints a warning for each missing one
				cliConfig = v
			}
		default:
			w.env = append(w.env, kv)
		}
	}
	w.env = append(w.env, endpoint.Env()...)
	w.env = append(w.env, "TF_DATA_DIR="+dataDir, "TF_CLI_CONFIG_FILE="+cliConfig, "TF_IN_AUTOMATION=1", "TF_INPUT=0")
	w.env = append(w.env, variable...)
	return nil
}

// minPersist is the lowest TF_STATE_PERSIST_INTERVAL; OpenTofu panics below it.
const minPersist = 20

// CheckEnviron refuses variables with which OpenTofu would bypass tf-hosts: another data directory,
// workspace, plugin cache or extra arguments. The error names all of them.
func CheckEnviron(environ []string) error {
	var errs []error
	for _, kv := range environ {
		k, v, _ := strings.Cut(kv, "=")
		if v == "" {
			continue
		}
		switch {
		case strings.HasPrefix(k, "TF_CLI_ARGS"):
			errs = append(errs, fmt.Errorf("%s is not supported: put the arguments after --", k))
		case k == "TF_WORKSPACE", k == "TF_DATA_DIR", strings.HasPrefix(k, "TF_PLUGIN"):
			errs = append(errs, fmt.Errorf("%s is not supported: tf-hosts sets it itself", k))
		case k == "TF_STATE_PERSIST_INTERVAL":
			if n, err := strconv.Atoi(v); err != nil || n < minPersist {
				errs = append(errs, fmt.Errorf("invalid %s %q: must be %d seconds or more", k, v, minPersist))
			}
		}
	}
	return tfhosts.WithExit(tfhosts.ExitUsage, "unset these variables", errors.Join(errs...))
}
