package remote

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"
)

// hostEntries are the lines of known_hosts files for one host.
type hostEntries struct{ keys, authorities, revoked []ssh.PublicKey }

// entriesFor returns the lines of a text that match an address "host:port", by the rules of sshd(8), SSH_KNOWN_HOSTS FILE FORMAT.
// Like ssh, it skips lines that it cannot read. The parser of x/crypto matches ports and upper case differently from ssh.
func entriesFor(text []byte, address string) hostEntries {
	name, port, _ := net.SplitHostPort(strings.ToLower(address))
	if port != "22" {
		name = "[" + name + "]:" + port
	}
	var e hostEntries
	lists := map[string]*[]ssh.PublicKey{"@cert-authority": &e.authorities, "@revoked": &e.revoked}
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(line)
		list := &e.keys
		if len(words) > 0 && lists[words[0]] != nil {
			list = lists[words[0]]
			words = words[1:]
		}
		if len(words) < 3 || words[0][0] == '#' || !matchesHost(words[0], name) {
			continue
		}
		if key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(words[1] + " " + words[2])); err == nil {
			*list = append(*list, key)
		}
	}
	return e
}

// matchesHost reports whether the first field of a line, a hash or a list of patterns, matches a name.
func matchesHost(field, name string) bool {
	if hashed, ok := strings.CutPrefix(field, "|1|"); ok {
		salt, sum, _ := strings.Cut(hashed, "|")
		key, err := base64.StdEncoding.DecodeString(salt)
		mac := hmac.New(sha1.New, key)
		mac.Write([]byte(name))
		return err == nil && sum == base64.StdEncoding.EncodeToString(mac.Sum(nil))
	}
	matches := false
	for pattern := range strings.SplitSeq(strings.ToLower(field), ",") {
		pattern, isNegated := strings.CutPrefix(pattern, "!")
		if !matchesPattern(pattern, name) {
			continue
		}
		if isNegated {
			return false
		}
		matches = true
	}
	return matches
}

// matchesPattern reports whether a name matches a pattern in which only "*" and "?" are special.
func matchesPattern(pattern, name string) bool {
	ok, _ := path.Match(strings.ReplaceAll(pattern, "[", `\[`), name) // an invalid pattern matches nothing
	return ok
}

func (e hostEntries) hasHost() bool { return len(e.keys)+len(e.authorities) > 0 }

// accepts reports whether the entries have the key of a host, or the authority of its valid certificate. As with ssh, a
// known key counts even if its certificate is not valid.
func (e hostEntries) accepts(host string, key ssh.PublicKey) bool {
	cert, isCert := key.(*ssh.Certificate)
	return hasKey(e.keys, plainKey(key)) || isCert && e.checkCertificate(host, cert) == nil
}

// checkCertificate returns why a certificate is not valid for a host. One without principals is for every host, as in
// OpenSSH 9.2. ssh.CertChecker would refuse it.
func (e hostEntries) checkCertificate(host string, cert *ssh.Certificate) error {
	now := uint64(time.Now().Unix())
	switch {
	case !hasKey(e.authorities, cert.SignatureKey):
		return fmt.Errorf("known_hosts has neither its key nor its authority, %s", fingerprint(cert.SignatureKey))
	case cert.CertType != ssh.HostCert, len(cert.CriticalOptions) > 0:
		return errors.New("it is for a user, or has critical options")
	case len(cert.ValidPrincipals) > 0 && !slices.Contains(cert.ValidPrincipals, host):
		return fmt.Errorf("its principals are %q", cert.ValidPrincipals)
	case now < cert.ValidAfter:
		return errors.New("it is not yet valid")
	case now >= cert.ValidBefore:
		return errors.New("it has expired")
	}
	// The signature is the last field, after four bytes with its length, and covers all other fields (PROTOCOL.certkeys).
	whole := cert.Marshal()
	return cert.SignatureKey.Verify(whole[:len(whole)-4-len(ssh.Marshal(cert.Signature))], cert.Signature)
}

// usable returns the host key algorithms with which the entries can accept a host. An authority can sign keys of any type.
func (e hostEntries) usable(algorithms []string) []string {
	return slices.DeleteFunc(slices.Clone(algorithms), func(algorithm string) bool {
		plain, isCert := strings.CutSuffix(algorithm, certSuffix)
		if isCert && len(e.authorities) > 0 {
			return false
		}
		return !slices.ContainsFunc(e.keys, func(key ssh.PublicKey) bool {
			return key.Type() == plain || slices.Contains(algorithmsOf(key.Type()), plain)
		})
	})
}

const certSuffix = "-cert-v01@openssh.com"

// certAlgorithms returns preferredAlgorithms for certificates.
func certAlgorithms() []string {
	all := preferredAlgorithms()
	for i := range all {
		all[i] += certSuffix
	}
	return all
}

func hasKey(keys []ssh.PublicKey, key ssh.PublicKey) bool {
	return slices.ContainsFunc(keys, func(k ssh.PublicKey) bool { return bytes.Equal(k.Marshal(), key.Marshal()) })
}
