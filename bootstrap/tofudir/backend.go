package tofudir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/internal/circuit/language"
)

// backendFlags returns the flags of "tofu init" for the relay. TF_HTTP_* are the defaults of every http backend, also of
// terraform_remote_state, so these flags keep our settings and the user's apart. OpenTofu copies them into each plan. Therefore
// whatever is secret or differs between runs has to be in relay.Endpoint.Env instead.
func backendFlags() (flags []string) {
	for _, setting := range []string{
		"update_method=POST", "lock_method=LOCK", "unlock_method=UNLOCK",
		"username=", "password=", "client_certificate_pem=", "client_private_key_pem=",
		"retry_max=25", "retry_wait_min=1", "retry_wait_max=30", // about 10 minutes, in which the next run can adopt OpenTofu
	} {
		flags = append(flags, "-backend-config="+setting)
	}
	return flags
}

// otherState matches what reads another state, or runs a script that may do so.
var otherState = regexp.MustCompile(`terraform_remote_state|local-exec|"external"`)

const authoritiesVariable = "TF_HTTP_CLIENT_CA_CERTIFICATE_PEM"

// otherStatesEnv returns the variables with which the configuration reaches other http backends beside the relay: the user's
// TF_HTTP_* except the addresses, and the usual certificate authorities. It returns nil if no module can need them.
func (w *Dir) otherStatesEnv(endpoint relay.Endpoint) (env []string, err error) {
	if !slices.ContainsFunc(w.tree.Files().Files, func(f *language.File) bool { return otherState.Match(f.Text) }) {
		return nil, nil
	}
	for _, kv := range w.cfg.Environ {
		if name, _, _ := strings.Cut(kv, "="); strings.HasPrefix(name, "TF_HTTP_") && getenv(endpoint.Env(), name) == "" {
			env = append(env, kv)
		}
	}
	if own := getenv(w.cfg.Environ, authoritiesVariable); own != "" || runtime.GOOS == "darwin" { // there, Go ignores SSL_CERT_FILE
		return append(env, authoritiesVariable+"="+endpoint.Certificate+own), nil
	}
	// The authorities of a system do not fit into a variable, which Linux limits to 128 KiB.
	system, err := systemAuthorities(absolute(w.cfg.CallerDir, getenv(w.cfg.Environ, "SSL_CERT_FILE")))
	if err != nil {
		return nil, fmt.Errorf("reading the certificate authorities of this machine: %w", err)
	}
	file := w.File("authorities.pem") // not in the spool, because the providers of a killed run still need it
	if err := os.WriteFile(file, append([]byte(endpoint.Certificate), system...), 0o600); err != nil {
		return nil, fmt.Errorf("writing the certificate authorities for OpenTofu: %w", err)
	}
	return append(env, authoritiesVariable+"=", "SSL_CERT_FILE="+file), nil
}

// systemAuthorities returns the file of certificates that crypto/x509 reads on Linux, or nil if there is none. chosen is the value
// of SSL_CERT_FILE.
func systemAuthorities(chosen string) ([]byte, error) {
	files := []string{
		"/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/ca-bundle.pem",
		"/etc/pki/tls/cacert.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", "/etc/ssl/cert.pem",
	}
	if chosen != "" {
		files = []string{chosen}
	}
	for _, file := range files {
		if text, err := os.ReadFile(file); !errors.Is(err, fs.ErrNotExist) {
			return text, err
		}
	}
	return nil, nil
}
