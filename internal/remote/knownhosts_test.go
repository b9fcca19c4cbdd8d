package remote

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"
)

// certify returns a new key file with a certificate, and the public keys of the host and of the authority, which has another type.
func certify(t *testing.T, flags string) (file, key, authority string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "host")
	key = genKey(t, file, "ed25519")
	authority = genKey(t, file+"-ca", "ecdsa")
	args := append(strings.Fields(flags), "-I", "host", "-s", file+"-ca", file+".pub")
	if out, err := exec.Command("ssh-keygen", args...).CombinedOutput(); err != nil {
		t.Fatalf("ssh-keygen: %v\n%s", err, out)
	}
	return file, key, authority
}

// Each row is a known_hosts file, and whether both ssh and Dial accept the host with it.
func TestKnownHostsOfTheUser(t *testing.T) {
	t.Parallel()
	const ca = "@cert-authority "
	for certificate, rows := range map[string]map[string]bool{
		"": {
			"HOST KEY": true, "HASH KEY": true, "127.0.0.* KEY": true, "[127.0.0.1]:* KEY": true, "127.0.0.1 KEY": true,
			"BOX KEY": true, "HOST KEY with a long comment": true, "x ssh-dss AAAA\nhalf\nHOST KEY": true,
			"HOST WRONG\nHOST KEY": true, "HOST WRONG\n* KEY": true, "HOST SIGNER\nHOST KEY": true,
			ca + "* SIGNER\nHOST KEY": true, ca + "* SIGNER\n127.0.0.1 KEY": true,
			"": false, "HOST WRONG": false, "127.0.0.1 WRONG": false, "HOST WRONG\n127.0.0.1 KEY": false, "#x,HOST KEY": false,
			"*,!*127.* KEY": false, "@revoked * KEY\nHOST KEY": false, ca + "HOST KEY": false,
		},
		"-h -n 127.0.0.1,box": {
			"HOST KEY": true, ca + "HOST SIGNER": true, ca + "127.0.0.1 SIGNER": true, ca + "BOX SIGNER": true,
			"HOST WRONG\n" + ca + "* SIGNER": true, ca + "* WRONG\nHOST KEY": true,
			ca + "* WRONG": false, "HOST SIGNER": false, "@revoked * SIGNER\n" + ca + "* SIGNER": false,
		},
		"-h":                         {ca + "* SIGNER": true},
		"-h -n other":                {ca + "* SIGNER\nHOST KEY": true, ca + "* SIGNER": false},
		"-h -n 127.0.0.1 -V -2d:-1d": {ca + "* SIGNER\nHOST KEY": true, ca + "* SIGNER": false},
	} {
		t.Run(certificate, func(t *testing.T) {
			t.Parallel()
			file, key, authority := certify(t, certificate)
			var h *sshdHost
			if certificate == "" {
				h = startSSHD(t)
				key = h.hostKeys["ed25519"]
			} else {
				h = startSSHD(t, "HostKey "+file, "HostCertificate "+file+"-cert.pub")
			}
			address := "[127.0.0.1]:" + h.port
			fill := strings.NewReplacer("HOST", address, "HASH", knownhosts.HashHostname(address), "KEY", strings.TrimSpace(key),
				"SIGNER", authority, "WRONG", genKey(t, file+"-wrong", "ed25519"))
			for lines, want := range rows {
				cfg := testConfig(t)
				known := filepath.Join(cfg.Home, "known")
				writeFile(t, known, fill.Replace(lines)+"\n")
				target := h.target()
				target.HostKey = ""
				target.Options = append(target.Options, "UserKnownHostsFile="+QuotePath(known), "StrictHostKeyChecking=yes", "UpdateHostKeys=no", "KexAlgorithms=curve25519-sha256")
				if strings.Contains(lines, "BOX") {
					target.Options = append(target.Options, "HostKeyAlias=box")
				}
				args := []string{"-F", "none", "-i", h.key}
				for _, option := range target.Options {
					args = append(args, "-o", option)
				}
				if out, err := exec.Command("ssh", append(args, target.Host, "true")...).CombinedOutput(); (err == nil) != want {
					t.Errorf("%q: ssh = %v, want a login: %v\n%s", lines, err, want, out)
				}
				_, err := newTestPool(t, cfg).Dial(t.Context(), target)
				if (err == nil) != want || errors.As(err, new(*HostKeyError)) == want {
					t.Errorf("%q: Dial = %v, want a login: %v", lines, err, want)
				}
				if _, err := os.Stat(cfg.KnownHosts); err == nil {
					t.Errorf("%q: a key was remembered", lines)
				}
			}
		})
	}
}

func TestCertificatesThatAnImpostorCouldShow(t *testing.T) {
	t.Parallel()
	for flags, want := range map[string]bool{
		"-h -n box": true, "-h -n forged": false, "-n box": false, "-h -n box -V +1d:+2d": false, "-h -n box -O critical:x": false,
	} {
		file, _, authority := certify(t, flags)
		key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(readFile(t, file+"-cert.pub")))
		cert, ok := key.(*ssh.Certificate)
		if !ok {
			t.Fatal(err)
		}
		cert.ValidPrincipals = []string{"box"}
		if got := entriesFor([]byte("@cert-authority * "+authority), "box:22").accepts("box", cert); got != want {
			t.Errorf("%s: accepted = %v, want %v", flags, got, want)
		}
	}
}
