package steps

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/ProtonMail/gopenpgp/v2/crypto"
	"github.com/ProtonMail/gopenpgp/v2/helper"
)

// signedRepository serves a repository for apt with one package, which the host builds, to all hosts. It returns its
// address and its public key.
func signedRepository(t *testing.T, b *bed) (url, key string) {
	t.Helper()
	packages := b.shell(`cd /srv && rm -rf served && mkdir -p served/d/DEBIAN && cd served
printf 'Package: p-served\nVersion: 1.2-3\nArchitecture: all\nMaintainer: test <t@example.org>\nDescription: test\n' >d/DEBIAN/control
dpkg-deb --root-owner-group -b d p-served.deb >/dev/null
dpkg-deb -f p-served.deb
printf 'Filename: p-served.deb\nSize: %s\nSHA256: %s\n' "$(stat -c %s p-served.deb)" "$(sha256sum p-served.deb | cut -d' ' -f1)"`) + "\n"
	deb, err := b.real.ReadFile(t.Context(), "/srv/served/p-served.deb")
	if err != nil {
		t.Fatal(err)
	}
	signer, err := crypto.GenerateKey("test", "test@example.org", "x25519", 0)
	if err != nil {
		t.Fatal(err)
	}
	if key, err = signer.GetArmoredPublicKey(); err != nil {
		t.Fatal(err)
	}
	ring, err := crypto.NewKeyRing(signer)
	if err != nil {
		t.Fatal(err)
	}
	release := func(index string) string {
		text := fmt.Sprintf("Origin: test\nSuite: stable\nCodename: stable\nDate: %s\nArchitectures: amd64 all\nComponents: main\nSHA256:\n %x %d %s",
			time.Now().UTC().Format(time.RFC1123), sha256.Sum256([]byte(packages)), len(packages), index)
		signed, err := helper.SignCleartextMessage(ring, text)
		if err != nil {
			t.Fatal(err)
		}
		return signed
	}
	files := map[string]string{
		"/dists/stable/InRelease":                release("main/binary-all/Packages"),
		"/dists/stable/main/binary-all/Packages": packages,
		"/InRelease":                             release("Packages"),
		"/Packages":                              packages,
		"/p-served.deb":                          deb,
	}
	listener, err := net.Listen("tcp", b.shared.fleet.Gateway()+":0")
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text, ok := files[strings.Replace(r.URL.Path, "/./", "/", 1)]
		if !ok {
			http.NotFound(w, r)
			return
		}
		_, _ = w.Write([]byte(text))
	})}
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(listener)
	}()
	t.Cleanup(func() {
		_ = server.Close()
		<-done
	})
	return "http://" + listener.Addr().String(), key
}

func TestSlowRepositoryOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, testRepository)
}

func testRepository(t *testing.T, b *bed) {
	b.useApt()
	url, key := signedRepository(t, b)
	repository := func(args Values) *Step {
		all := Values{"name": "served", "url": url, "key": key, "suites": []string{"stable"}, "components": []string{"main"}}
		for name, value := range args {
			all[name] = value
		}
		return newStep(t, "repository", all)
	}
	files := func() string {
		return b.shell("cat /etc/apt/sources.list.d/served.sources /etc/apt/keyrings/conn3x-served.asc 2>/dev/null | sha256sum; ls /etc/apt/sources.list.d /etc/apt/keyrings")
	}

	// Nothing is left of a repository that apt cannot use.
	before := files()
	_, otherKey := signedRepository(t, b)
	fails(t, b.Host, repository(Values{"key": otherKey}), "cannot use")
	fails(t, b.Host, repository(Values{"suites": []string{"missing"}}), "cannot use", "404")
	fails(t, b.Host, repository(Values{"url": "http://127.0.0.1:9"}), "cannot use")
	fails(t, b.Host, repository(Values{"suites": nil}), "suites")
	if after := files(); after != before {
		t.Errorf("files after failures:\n%s\nwant\n%s", after, before)
	}

	s := repository(Values{"on_remove": "delete"})
	s.Revision = "00000000000000ab"
	r := twice(t, b.Host, s)
	if r.Values["url"] != url || len(r.Values.List("other_lines")) > 0 {
		t.Errorf("reading = %v", r.Values)
	}
	twice(t, b.Host, newStep(t, "package", Values{"name": "p-served", "version": "1.2"}))

	// A working repository survives a wrong change, and a change by hand is reverted.
	before = files()
	fails(t, b.Host, repository(Values{"key": otherKey}), "cannot use")
	if after := files(); after != before {
		t.Errorf("files after a failed change:\n%s\nwant\n%s", after, before)
	}
	b.shell("echo 'Enabled: no' >>/etc/apt/sources.list.d/served.sources")
	if r, err := b.Read(t.Context(), s); err != nil || strings.Join(r.Values.List("other_lines"), "|") != "Enabled: no" {
		t.Errorf("reading after a change by hand = %v, %v", r.Values, err)
	}
	twice(t, b.Host, s)
	twice(t, b.Host, repository(Values{"suites": []string{"./"}}))
	twice(t, b.Host, s)

	if err := b.Remove(t.Context(), s); err != nil {
		t.Error(err)
	}
	if left := b.shell("ls /etc/apt/sources.list.d /etc/apt/keyrings | grep served || :"); left != "" {
		t.Errorf("left after the removal: %q", left)
	}
}

// If priority is no longer set, dnf must not keep the old one.
func TestRemovalOfAPriority(t *testing.T) {
	s := newStep(t, "repository", Values{"name": "demo", "url": "https://example.org/", "key": "-----BEGIN PGP PUBLIC KEY BLOCK-----", "priority": int64(9)})
	encode := func(text string) string { return "\nf " + base64.StdEncoding.EncodeToString([]byte(text)) }
	text := sourceText(s.Args, "dnf")
	delete(s.Args, "priority")
	for _, row := range []struct {
		text string
		want Action
	}{{text, Update}, {sourceText(s.Args, "dnf"), None}} {
		r := parseRepository(s, "dnf"+encode(row.text)+encode(s.Args.Text("key")))
		want, _ := s.Wanted()
		if plan, err := s.Plan(want, r); err != nil || plan.Action != row.want {
			t.Errorf("plan %v, %v, want %s for\n%s", plan, err, row.want, row.text)
		}
	}
}

func TestRepositoryFiles(t *testing.T) {
	const key = "-----BEGIN PGP PUBLIC KEY BLOCK-----\n\nx\n-----END PGP PUBLIC KEY BLOCK-----\n"
	s := newStep(t, "repository", Values{"name": "demo", "url": "https://example.org/$releasever", "key": key, "suites": []string{"a", "b"}, "components": []string{"main", "x"}, "priority": int64(9)})
	encode := func(text string) string { return "\nf " + base64.StdEncoding.EncodeToString([]byte(text)) }
	for _, manager := range []string{"apt", "dnf"} {
		text := sourceText(s.Args, manager)
		for _, tt := range []struct{ text, others string }{
			{text, ""},
			{strings.Replace(text, "# Managed", "\n#  Managed", 1), ""},
			{text + "more\n", "more"},
			{strings.Replace(strings.Replace(text, "enabled=1\n", "", 1), "Types: deb\n", "", 1), map[string]string{"apt": "- Types: deb", "dnf": "- enabled=1"}[manager]},
		} {
			r := parseRepository(s, manager+encode(tt.text)+encode(key))
			want, _ := s.Wanted()
			plan, err := s.Plan(want, r)
			if others := strings.Join(r.Values.List("other_lines"), "|"); err != nil || others != tt.others || (plan.Action == None) != (tt.others == "") {
				t.Errorf("%s: others %q, want %q; plan %v, %v\n%s", manager, others, tt.others, plan, err, tt.text)
			}
		}
	}
	for name, value := range map[string]any{
		"name": "a/b", "url": "ftp://example.org", "key": "AAAA", "suites": []string{"a", "./"}, "components": []string{"a b"},
	} {
		args := Values{"name": "demo", "url": "https://example.org", "key": key, name: value}
		if errs := s.Type.Check(args); len(errs) != 1 || errs[0].Attribute != name {
			t.Errorf("%s = %v: %v", name, value, errs)
		}
	}
}

func TestSlowKeyFromEnarmorOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.useApt()
		url, key := signedRepository(t, b)
		// This is the form that gpg --enarmor of GnuPG 2.2 prints.
		_, data, _ := strings.Cut(strings.ReplaceAll(key, "PUBLIC KEY BLOCK", "ARMORED FILE"), "\n\n")
		key = "-----BEGIN PGP ARMORED FILE-----\nComment: Use \"gpg --dearmor\" for unpacking\n\n" + data
		defer b.shell("rm -f /etc/apt/sources.list.d/enarmored.sources " + aptKey("enarmored"))
		twice(t, b.Host, newStep(t, "repository", Values{"name": "enarmored", "url": url, "key": key, "suites": []string{"./"}}))
	})
}
