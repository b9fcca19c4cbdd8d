package setup

import (
	"cmp"
	"context"
	"net/url"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// defaultAddress is defined by spec 004 (edge cases). It is never pinned.
const defaultAddress = "http://localhost:8080/state/project1/example"

type backendEntry struct {
	Address        string            `json:"address"`
	Pinned         bool              `json:"pinned"`
	LockAddress    string            `json:"lock_address"`
	LockMethod     string            `json:"lock_method"`
	UnlockAddress  string            `json:"unlock_address"`
	UnlockMethod   string            `json:"unlock_method"`
	UpdateMethod   string            `json:"update_method"`
	Username       string            `json:"username"`
	PasswordFile   string            `json:"password_file"`
	Headers        map[string]string `json:"headers"`
	RetryMax       *int              `json:"retry_max"`
	RetryWaitMin   *int              `json:"retry_wait_min"`
	RetryWaitMax   *int              `json:"retry_wait_max"`
	AllowPlainHTTP bool              `json:"allow_plain_http"`
	CAFile         string            `json:"ca_file"`
	CertFile       string            `json:"cert_file"`
	KeyFile        string            `json:"key_file"`
}

const atBackend = "$.http_backend"

// shortestRetryWait replaces a wait of 0 seconds, which clients would take for "use the default".
const shortestRetryWait = 100 * time.Millisecond

// backendArgumentWay returns what replaces an argument of OpenTofu's http backend that http_backend does not have, or "".
func backendArgumentWay(name string) string {
	return map[string]string{
		"password":                  "use password_file or TF_HTTP_PASSWORD",
		"client_ca_certificate_pem": "use ca_file or TF_HTTP_CLIENT_CA_CERTIFICATE_PEM",
		"client_certificate_pem":    "use cert_file or TF_HTTP_CLIENT_CERTIFICATE_PEM",
		"client_private_key_pem":    "use key_file or TF_HTTP_CLIENT_PRIVATE_KEY_PEM",
		"skip_cert_verification":    "tf-hosts always verifies certificates; set ca_file to the server's certificate or its CA",
	}[name]
}

// backend reads the settings of the backend: first TF_HTTP_*, then the file, then the defaults
// of OpenTofu's http backend.
func (l *loader) backend(ctx context.Context, e backendEntry) {
	b := &l.setup.Backend
	b.Headers = e.Headers

	address := l.pick("TF_HTTP_ADDRESS", e.Address, atBackend+".address", defaultAddress)
	b.Address = address.value
	b.FromVariable = l.env.Value("TF_HTTP_ADDRESS") != ""
	b.Pinned = e.Pinned || b.FromVariable
	b.Unconfigured = !b.Pinned && b.Address == defaultAddress // mkSetup writes the default into the file
	b.AllowPlainHTTP = l.allowed("TF_HOSTS_ALLOW_PLAIN_HTTP", e.AllowPlainHTTP)
	l.found.checkAddress(address)

	lock := l.pick("TF_HTTP_LOCK_ADDRESS", e.LockAddress, atBackend+".lock_address", "")
	unlock := l.pick("TF_HTTP_UNLOCK_ADDRESS", e.UnlockAddress, atBackend+".unlock_address", "")
	l.lockAddresses(e, address, lock, unlock)

	b.UpdateMethod = l.method("TF_HTTP_UPDATE_METHOD", e.UpdateMethod, "update_method", "POST")
	b.LockMethod = l.method("TF_HTTP_LOCK_METHOD", e.LockMethod, "lock_method", "LOCK")
	b.UnlockMethod = l.method("TF_HTTP_UNLOCK_METHOD", e.UnlockMethod, "unlock_method", "UNLOCK")

	b.RetryMax = l.number("TF_HTTP_RETRY_MAX", e.RetryMax, 2)
	shortest := l.number("TF_HTTP_RETRY_WAIT_MIN", e.RetryWaitMin, 1)
	longest := l.number("TF_HTTP_RETRY_WAIT_MAX", e.RetryWaitMax, 30)
	b.RetryWaitMin = max(time.Duration(shortest)*time.Second, shortestRetryWait)
	b.RetryWaitMax = max(time.Duration(longest)*time.Second, shortestRetryWait)
	if shortest > longest {
		l.found.addf(atBackend+".retry_wait_min", "%d s is longer than retry_wait_max, %d s", shortest, longest)
	}

	l.credentials(ctx, e)
	l.certificates(ctx, e)
}

// useLocalState keeps the state on this machine if nothing names or needs a state server. If there is only a
// password, somebody has probably forgotten the address.
func (l *loader) useLocalState(file any) {
	s := l.setup
	dir, err := filepath.EvalSymlinks(s.Dir)
	if err != nil {
		dir = s.Dir
	}
	path := filepath.Join(dir, filepath.Base(s.Path))
	if strings.HasPrefix(path, "/nix/store/") {
		return
	}
	s.LocalAddress = path
	b := &s.Backend
	hasPassword := b.Username != "" || b.Password != "" || b.PasswordFile != ""
	if namesServer(file) || b.FromVariable || hasPassword || l.env.Value("BOOTSTRAP_SELF_BACKEND") != "" {
		return
	}
	setAddress(b, path)
}

// pick returns the value of a variable. If it is not set, pick returns the value in the file,
// or the default.
func (l *loader) pick(variable, inFile, where, fallback string) field {
	f := field{cmp.Or(inFile, fallback), where}
	f.set(l.env.Value(variable), l.env.source(variable))
	return f
}

// lockAddresses reads the lock addresses. With only one of them, a run could lock the state
// but not unlock it.
func (l *loader) lockAddresses(e backendEntry, address, lock, unlock field) {
	b := &l.setup.Backend
	b.LockAddress, b.UnlockAddress = b.Address, b.Address
	switch {
	case lock.value == "" && unlock.value == "":
		return
	case lock.value == "":
		l.found.add(unlock.where, "needs a lock address too", "set both or neither")
		return
	case unlock.value == "":
		l.found.add(lock.where, "needs an unlock address too", "set both or neither")
		return
	}
	if address.value != cmp.Or(e.Address, defaultAddress) && (lock.where == atBackend+".lock_address" || unlock.where == atBackend+".unlock_address") {
		l.found.add(address.where, "the lock addresses in the setup file belong to a different address",
			"set TF_HTTP_LOCK_ADDRESS and TF_HTTP_UNLOCK_ADDRESS too")
	}
	l.found.checkAddress(lock)
	l.found.checkAddress(unlock)
	b.LockAddress, b.UnlockAddress = lock.value, unlock.value
}

// checkAddress never prints the address, because it may contain a password.
func (p *problems) checkAddress(f field) {
	u, err := url.Parse(f.value)
	switch {
	case err == nil && u.User != nil:
		p.add(f.where, "must not contain a user name or password", "use username and password_file, or TF_HTTP_USERNAME and TF_HTTP_PASSWORD")
	case err != nil, u.Scheme != "http" && u.Scheme != "https", u.Hostname() == "":
		p.add(f.where, "must be an http or https URL", `such as "https://states.example.org/state/prod/fleet"`)
	case u.Fragment != "":
		p.add(f.where, "must not contain a fragment (#…)", "")
	case u.Port() != "" && !isPort(u.Port()):
		p.add(f.where, "invalid port", "")
	}
}

// allowed returns the value of a Bool variable, or the value in the file if neither the
// variable nor its flag is set.
func (l *loader) allowed(variable string, inFile bool) bool {
	value, origin := l.env.Lookup(variable)
	if origin == FromDefault {
		return inFile
	}
	return value == "1"
}

var methodForm = regexp.MustCompile(`^[A-Z]+$`)

func (l *loader) method(variable, inFile, key, fallback string) string {
	f := l.pick(variable, inFile, atBackend+"."+key, fallback)
	if f.where == l.env.source(variable) && !methodForm.MatchString(f.value) { // the schema checks the file's
		l.found.addf(f.where, "invalid HTTP method %q", f.value)
	}
	return f.value
}

func (l *loader) number(variable string, inFile *int, fallback int) int {
	n := fallback
	if inFile != nil {
		n = *inFile
	}
	text := l.env.Value(variable)
	if text == "" {
		return n
	}
	v, err := strconv.Atoi(text)
	if err != nil || v < 0 {
		l.found.addf(l.env.source(variable), "invalid number %q", text)
		return n
	}
	return v
}

func (l *loader) credentials(ctx context.Context, e backendEntry) {
	b := &l.setup.Backend
	username := l.pick("TF_HTTP_USERNAME", e.Username, atBackend+".username", "")
	b.Username = username.value
	if strings.Contains(b.Username, ":") {
		l.found.add(username.where, "must not contain a colon", "")
	}
	b.Password, b.PasswordFile = l.secret(ctx, "TF_HTTP_PASSWORD", e.PasswordFile, "password_file")
	switch {
	case l.options.WithoutSecrets:
	case b.Username != "" && b.Password == "" && b.PasswordFile == "":
		// Some servers answer "no such state" if the password is wrong.
		l.found.add(username.where, "there is a user name but no password", "set password_file or TF_HTTP_PASSWORD")
	case b.Username == "" && b.Password != "":
		l.found.add(atBackend+".username", "there is a password but no user name", "set username or TF_HTTP_USERNAME")
	}
	for _, name := range tfhosts.SortedNames(b.Headers) {
		where := member(atBackend+".headers", name)
		switch lower := strings.ToLower(name); {
		case !headerForm.MatchString(name):
			l.found.add(where, "invalid header name", "")
		case strings.ContainsAny(b.Headers[name], "\r\n"):
			l.found.add(where, "must not contain a line break", "")
		case lower == "content-type", lower == "content-md5":
			l.found.add(where, "tf-hosts sets this header itself", "")
		case lower == "authorization" && b.Username != "":
			l.found.add(where, "cannot be combined with username", "remove one of them")
		}
	}
}

var headerForm = regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]+$")

func (l *loader) certificates(ctx context.Context, e backendEntry) {
	b := &l.setup.Backend
	var certFile, keyFile string
	b.CAPEM, _ = l.secret(ctx, "TF_HTTP_CLIENT_CA_CERTIFICATE_PEM", e.CAFile, "ca_file")
	b.CertPEM, certFile = l.secret(ctx, "TF_HTTP_CLIENT_CERTIFICATE_PEM", e.CertFile, "cert_file")
	b.KeyPEM, keyFile = l.secret(ctx, "TF_HTTP_CLIENT_PRIVATE_KEY_PEM", e.KeyFile, "key_file")
	cert, key := b.CertPEM != "" || certFile != "", b.KeyPEM != "" || keyFile != ""
	if cert != key {
		missing := "key_file"
		if key {
			missing = "cert_file"
		}
		l.found.add(atBackend+"."+missing, "missing: set both cert_file and key_file", "")
	}
}

// secret reads a secret from the variable, or from the file that the setup names. It removes a newline at the end of a file. file is empty
// if the value comes from the variable.
func (l *loader) secret(ctx context.Context, variable, inFile, key string) (value, file string) {
	if value := l.env.getenv(variable); value != "" {
		return value, ""
	}
	where := atBackend + "." + key
	file = l.path(where, inFile)
	if file == "" || l.options.WithoutSecrets {
		return "", file
	}
	data, err := l.options.readOnce(ctx, file)
	if err != nil {
		l.found.addf(where, "reading %q: %v", file, tfhosts.WithoutPath(err))
		return "", file
	}
	value = strings.TrimSuffix(strings.TrimSuffix(string(data), "\n"), "\r")
	if value == "" {
		l.found.addf(where, "file %q is empty", file)
	}
	return value, file
}

type selfEntry struct {
	Node   string `json:"node"`
	Port   int    `json:"port"`
	Path   string `json:"path"`
	Scheme string `json:"scheme"`
}

// selfBackend reads self_backend. Settings that are missing come from the backend's address.
func (l *loader) selfBackend(e *selfEntry) {
	if e == nil {
		return
	}
	if _, ok := l.setup.Nodes[e.Node]; !ok && e.Node != "" {
		l.found.add("$.self_backend.node", "there is no node "+strconv.Quote(e.Node),
			tfhosts.Suggest(e.Node, tfhosts.SortedNames(l.setup.Nodes)))
	}
	u, err := url.Parse(l.setup.Backend.Address)
	if err != nil { // checkAddress has reported it
		u = &url.URL{Scheme: "http"}
	}
	self := &tfhosts.SelfBackend{Node: e.Node, Port: e.Port, Path: cmp.Or(e.Path, u.RequestURI()), Scheme: cmp.Or(e.Scheme, u.Scheme)}
	if self.Port == 0 {
		switch port, err := strconv.Atoi(u.Port()); {
		case err == nil:
			self.Port = port
		case self.Scheme == "https":
			self.Port = 443
		default:
			self.Port = 80
		}
	}
	l.setup.Self = self
}

// namesServer reports whether a setup file has settings for a state server. Its address then has a default.
func namesServer(file any) bool {
	object, _ := file.(map[string]any)
	return object["http_backend"] != nil || object["self_backend"] != nil || object["bootstrap"] == true
}
