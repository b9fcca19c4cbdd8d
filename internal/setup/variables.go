package setup

import (
	"fmt"
	"slices"
	"strings"
)

// Variable is an environment variable that the program reads.
type Variable struct {
	Name string
	// Flag is the name of the flag with the same meaning, without dashes. It takes precedence. Only what people change from run to run has one.
	Flag string
	// Default describes the default value.
	Default string
	// Key is the setting in the setup file that the variable overrides, if there is one.
	Key string
	// Bool means that the variable is 1 or not set. The flag has no value.
	Bool bool
	// Value is a word for the value, such as FILE. The help shows it.
	Value string
	// List means that the value is a comma-separated list of selectors. The flag can be repeated.
	List bool
	// Secret means that the value is never printed.
	Secret bool
	Doc    string
}

// Variables returns all variables in the order of the documentation, except for those of the
// system such as HOME and PATH.
func Variables() []Variable {
	return []Variable{
		{Name: "TF_HOSTS_SETUP", Flag: "setup", Value: "FILE", Default: "the nearest tf-hosts.json", Doc: "the setup file"},
		{Name: "TF_HOSTS_TOFU", Default: "tofu on PATH, otherwise a download", Doc: "the OpenTofu program, 1.12.0 or newer"},
		{Name: "TF_HOSTS_NO_DOWNLOAD", Bool: true, Doc: "do not download OpenTofu if it is missing or too old"},
		{Name: "TF_HOSTS_EXTERNAL_MIRROR", Doc: "a mirror of the provider hashicorp/external, for read-only projects that do not pin it; the Nix package sets it"},
		{Name: "TF_HOSTS_CACHE", Default: "$XDG_CACHE_HOME/tf-hosts", Doc: "cache directory"},
		{Name: "TF_HOSTS_SOCK", Doc: "socket of the tf-hosts process that deploys a node; tf-hosts sets it"},
		{Name: "TF_HOSTS_NODE_SETTINGS", Doc: "settings of a node for \"tf-hosts run\", as in runner"},
		{Name: "SSH_USER", Default: "root", Key: "$.ssh.username", Doc: "user for nodes whose username is missing or null"},
		{Name: "SSH_NODES", Doc: "SSH settings for each node, as a JSON object: username, host, key_file, host_key, ssh_opts; overrides the setup file"},
		{Name: "TF_HTTP_ADDRESS", Default: "a directory on this machine", Key: "$.http_backend.address", Doc: "address of the state on a state server"},
		{Name: "TF_HTTP_UPDATE_METHOD", Default: "POST", Key: "$.http_backend.update_method", Doc: "HTTP method to store the state"},
		{Name: "TF_HTTP_LOCK_ADDRESS", Default: "the address of the state", Key: "$.http_backend.lock_address", Doc: "address to lock the state"},
		{Name: "TF_HTTP_LOCK_METHOD", Default: "LOCK", Key: "$.http_backend.lock_method", Doc: "HTTP method to lock the state"},
		{Name: "TF_HTTP_UNLOCK_ADDRESS", Default: "the address of the state", Key: "$.http_backend.unlock_address", Doc: "address to unlock the state"},
		{Name: "TF_HTTP_UNLOCK_METHOD", Default: "UNLOCK", Key: "$.http_backend.unlock_method", Doc: "HTTP method to unlock the state"},
		{Name: "TF_HTTP_USERNAME", Key: "$.http_backend.username", Doc: "user name for the backend"},
		{Name: "TF_HTTP_PASSWORD", Key: "$.http_backend.password_file", Secret: true, Doc: "password for the backend"},
		{Name: "TF_HTTP_RETRY_MAX", Default: "2", Key: "$.http_backend.retry_max", Doc: "number of retries"},
		{Name: "TF_HTTP_RETRY_WAIT_MIN", Default: "1", Key: "$.http_backend.retry_wait_min", Doc: "shortest wait between retries, in seconds"},
		{Name: "TF_HTTP_RETRY_WAIT_MAX", Default: "30", Key: "$.http_backend.retry_wait_max", Doc: "longest wait between retries, in seconds"},
		{Name: "TF_HOSTS_ALLOW_PLAIN_HTTP", Bool: true, Key: "$.http_backend.allow_plain_http", Doc: "allow plain HTTP to a state server or S3 server on another machine"},
		{Name: "TF_HTTP_CLIENT_CA_CERTIFICATE_PEM", Default: "the CAs of the system", Key: "$.http_backend.ca_file", Secret: true, Doc: "certificate authorities for the backend, in PEM format"},
		{Name: "TF_HTTP_CLIENT_CERTIFICATE_PEM", Key: "$.http_backend.cert_file", Secret: true, Doc: "client certificate, in PEM format"},
		{Name: "TF_HTTP_CLIENT_PRIVATE_KEY_PEM", Key: "$.http_backend.key_file", Secret: true, Doc: "key of the client certificate, in PEM format"},
		{Name: "TF_VERB", Doc: "the command, if the command line has none"},
		{Name: "BOOTSTRAP", Flag: "bootstrap", Bool: true, Doc: "bootstrap a fleet that serves its own state"},
		{Name: "BOOTSTRAP_SELF_BACKEND", Bool: true, Doc: "a node of the setup runs the state server"},
		{Name: "BOOTSTRAP_ALLOW_LOST_STATE", Flag: "allow-lost-state", Bool: true, Doc: "continue even if the state is lost; tf-hosts keeps a copy of the last one"},
		{Name: "TF_RECLAIM_OWN_LOCK", Flag: "reclaim-own-lock", Bool: true, Doc: "release your own lock if its run was killed on this machine"},
		{Name: "BOOTSTRAP_STATE_DIR", Default: "$XDG_STATE_HOME/tf-hosts", Doc: "directory with the working directories"},
		{Name: "TF_HOSTS_ON", Flag: "on", List: true, Doc: "select hosts: names, patterns or @tags, separated by commas; ! excludes"},
		{Name: "TF_HOSTS_NO_WAVES", Flag: "no-waves", Bool: true, Doc: "ignore the waves of the setup"},
		{Name: "DEPLOYMENT", Doc: "JSON object, or the path of a file with it, that decides which nodes to keep; see published_names_expr"},
		{Name: "TF_HOSTS_ALLOW", Flag: "allow", List: true, Value: "KIND[:HOST]", Doc: "allow changes that need consent, such as resume or rename:web1; separate several by commas"},
		{Name: "TF_HOSTS_REBOOT_IF_NEEDED", Flag: "reboot-if-needed", Bool: true, Doc: "reboot hosts that have a new kernel or a staged system"},
		{Name: "TF_HOSTS_INSTALL_BOOTLOADER", Flag: "install-bootloader", Bool: true, Doc: "install the boot loader again, also on nodes that have not changed"},
		{Name: "NO_COLOR", Flag: "no-color", Bool: true, Doc: "do not use colours"},
	}
}

// Where a value comes from.
const (
	FromFlag        = "flag"
	FromEnvironment = "environment"
	FromDefault     = "default"
)

// Environment reads variables and their flags. Flags take precedence. Empty values count as not
// set.
type Environment struct {
	// Getenv is os.Getenv. If it is nil, the environment is empty.
	Getenv func(name string) string
	// Flag returns the value of a flag and whether the user has set it. Bool flags are "1" or "0".
	// If it is nil, there are no flags.
	Flag func(flag string) (value string, given bool)
}

// Lookup returns the value of a variable and where it comes from. If it is not set, this is "" and
// FromDefault.
func (e Environment) Lookup(name string) (value, origin string) {
	if v, ok := lookupVariable(name); ok {
		if value, ok := e.flag(v.Flag); ok {
			if v.Bool && value == "0" { // --bootstrap=false overrides BOOTSTRAP=1
				value = ""
			}
			if given := e.getenv(name); name == "TF_HOSTS_ALLOW" && given != "" { // the flag from a hint must not take back a consent
				value = given + "," + value
			}
			return value, FromFlag
		}
	}
	if value := e.getenv(name); value != "" {
		return value, FromEnvironment
	}
	return "", FromDefault
}

// Value returns the value of a variable, or "" if it is not set.
func (e Environment) Value(name string) string {
	value, _ := e.Lookup(name)
	return value
}

// Bool reports whether a Bool variable is set. Every value except 1 is an error, because 0, no and
// false are ambiguous. NO_COLOR accepts any value, as in other programs.
func (e Environment) Bool(name string) (bool, error) {
	value, _ := e.Lookup(name)
	switch {
	case value == "":
		return false, nil
	case value == "1" || name == "NO_COLOR":
		return true, nil
	}
	return false, fmt.Errorf("%s must be 1 or empty, not %q", e.source(name), value)
}

func (e Environment) getenv(name string) string {
	if e.Getenv == nil {
		return ""
	}
	return e.Getenv(name)
}

func (e Environment) flag(flag string) (string, bool) {
	if e.Flag == nil || flag == "" {
		return "", false
	}
	value, given := e.Flag(flag)
	return value, given && value != ""
}

// source returns the name of the flag, or of the variable if the flag is not set.
func (e Environment) source(name string) string {
	if v, ok := lookupVariable(name); ok {
		if _, given := e.flag(v.Flag); given {
			return "--" + v.Flag
		}
	}
	return name
}

func lookupVariable(name string) (Variable, bool) {
	all := Variables()
	i := slices.IndexFunc(all, func(v Variable) bool { return v.Name == name })
	if i < 0 {
		return Variable{}, false
	}
	return all[i], true
}

// IsSubmission reports whether DEPLOYMENT is JSON and not the path of a file. A list is not a
// valid submission either, but must not be printed as if it were a path.
func IsSubmission(deployment string) bool {
	text := strings.TrimSpace(deployment)
	return strings.HasPrefix(text, "{") || strings.HasPrefix(text, "[")
}
