package setup

import (
	"cmp"
	"errors"
	"net/url"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// useStore reads the setting "state". Nothing may name a state server too, because one of the two would be ignored.
func (l *loader) useStore(address string, file any) {
	if address == "" {
		return
	}
	l.found.checkStore(field{address, "$.state"})
	object, _ := file.(map[string]any)
	for _, key := range []string{"http_backend", "self_backend", "bootstrap"} {
		if object[key] != nil && object[key] != false {
			l.found.add("$."+key, `cannot be combined with "state"`, "remove one of them")
		}
	}
	for _, name := range []string{"TF_HTTP_ADDRESS", "BOOTSTRAP_SELF_BACKEND"} {
		if l.env.Value(name) != "" {
			l.found.add(l.env.source(name), `cannot be combined with "state" in the setup file`, "remove one of them")
		}
	}
	setAddress(&l.setup.Backend, address)
}

// checkStore never prints the address, because it may contain a password.
func (p *problems) checkStore(f field) {
	u, err := url.Parse(f.value)
	if err != nil || !tfhosts.IsStore(f.value) {
		p.add(f.where, "must be s3://BUCKET/KEY or postgres://USER@HOST/DATABASE", "for a state server, use http_backend")
		return
	}
	_, hasPassword := u.User.Password()
	switch isS3 := u.Scheme == "s3"; {
	case isS3 && u.User != nil:
		p.add(f.where, "must not contain credentials", "use AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or a profile")
	case hasPassword, u.Query().Has("password"), u.Query().Has("sslpassword"):
		p.add(f.where, "must not contain a password", "use PGPASSWORD or ~/.pgpass")
	case isS3 && (u.Host == "" || u.Path == "" || strings.HasSuffix(u.Path, "/")):
		p.add(f.where, "must have a bucket and a key", `such as "s3://states/prod/fleet.tfstate"`)
	case u.Fragment != "":
		p.add(f.where, "must not contain a fragment (#…)", "")
	}
}

// setAddress replaces the address of a backend. Lock addresses stay only if they were given without an address.
func setAddress(b *tfhosts.HTTPBackend, address string) {
	if b.LockAddress == b.Address || !b.Unconfigured && strings.HasPrefix(b.Address, "http") {
		b.LockAddress, b.UnlockAddress = "", ""
	}
	b.Address, b.Unconfigured = address, false
}

// At returns the setup with its state at another address, which is a URL or tfhosts.LocalState. where names the
// argument with the address. A state server gets the credentials of http_backend and TF_HTTP_*.
func At(s *tfhosts.Setup, where, address string) (*tfhosts.Setup, error) {
	var found problems
	isServer := false
	switch {
	case address == tfhosts.LocalState && s.LocalAddress == "":
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, "", errors.New("a setup file in the Nix store cannot have a state on this machine"))
	case address == tfhosts.LocalState:
		address = s.LocalAddress
	case tfhosts.IsStore(address):
		found.checkStore(field{address, where})
	case !strings.HasPrefix(address, "http"):
		found.add(where, "must be local, or a URL that begins with https://, s3:// or postgres://", "")
	default:
		isServer = true
		found.checkAddress(field{address, where})
	}
	if err := found.err(s.Path); err != nil || address == s.Backend.Address && !s.Backend.Unconfigured {
		return s, err
	}
	other := *s
	other.Self, other.Bootstrap = nil, false
	setAddress(&other.Backend, address)
	other.Backend.Pinned, other.Backend.FromVariable = isServer, false
	return &other, nil
}

// addToWorkspace returns the address of a group in PostgreSQL.
func addToWorkspace(address, group string) string {
	base, text, _ := strings.Cut(address, "?")
	query, err := url.ParseQuery(text)
	if err != nil {
		return address // the client refuses it
	}
	query.Set("workspace", cmp.Or(query.Get("workspace"), "default")+"-"+group)
	return base + "?" + query.Encode()
}
