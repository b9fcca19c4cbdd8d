package provider

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The user imports files that are managed with content_wo, with an import block and with the command. Their text, and its
// hash, which would help to guess the text, are in no plan, state or output.
func TestImportedSecretIsNotStored(t *testing.T) {
	t.Parallel()
	fleet := oneHost.borrow(t)
	h := fleet.Hosts[0]
	const secret = "imported-s3cr3t"
	on(t, h, "mkdir -p /srv/imported; cd /srv/imported; for f in one a b; do printf "+secret+" >$f; chmod 600 $f; done; echo sample | tee sample >copy; chmod 644 copy")
	on(t, h, "useradd ada; echo ada:"+secret+" | chpasswd")
	hash := on(t, h, "getent shadow ada | cut -d: -f2")
	sum := strings.Fields(on(t, h, "sha256sum /srv/imported/one"))[0]
	key := func(name string) string {
		return map[string]string{"CONN3X_HMAC_KEY": "a-key-with-at-least-thirty-two-bytes"}[name]
	}
	config := `
variable "token" {
  type      = string
  ephemeral = true
}
resource "conn3x_file" "one" {
  path       = "/srv/imported/one"
  content_wo = var.token
  {ssh:web1}
}
resource "conn3x_file" "some" {
  for_each   = toset(["a", "b"])
  path       = "/srv/imported/${each.key}"
  content_wo = var.token
  {ssh:web1}
}
resource "conn3x_file" "copy" {
  path        = "/srv/imported/copy"
  source_path = "/srv/imported/sample"
  {ssh:web1}
}
resource "conn3x_user" "ada" {
  name        = "ada"
  password_wo = var.token
  {ssh:web1}
}
`
	blocks := `
import {
  to = conn3x_file.one
  id = "{addr:web1}:/srv/imported/one"
}
import {
  to = conn3x_file.some["a"]
  id = "{addr:web1}:/srv/imported/a"
}
import {
  to = conn3x_file.copy
  id = "{addr:web1}:/srv/imported/copy"
}
import {
  to = conn3x_user.ada
  id = "{addr:web1}:user:ada"
}
`
	d := newDeployer(t, fleet, RuntimeConfig{Getenv: key})
	d.env = append(d.env, "TF_VAR_token="+secret)
	d.write(config + blocks)
	said := d.must(0, "plan", "-out=import.plan") + d.must(0, "show", "-json", "import.plan") + d.must(0, "apply", "import.plan")
	if !strings.Contains(said, "4 to import, 1 to add, 1 to change") { // the password is only compared in the apply
		t.Errorf("the import:\n%s", said)
	}
	d.must(0, "state", "rm", "conn3x_file.one")
	said += d.must(0, "import", "conn3x_file.one", h.Addr()+":/srv/imported/one")
	noSecretIn(t, d, said, secret, sum)
	want := hmacKey("a-key-with-at-least-thirty-two-bytes").mac("/srv/imported/one", []byte(secret))
	if got := d.attribute("conn3x_file.one", "content_hmac"); got != want {
		t.Errorf("imported: content_hmac = %s, want %s", got, want)
	}
	d.write(config)
	noSecretIn(t, d, d.plan(false), secret, sum)

	// A new process. OpenTofu does not check the configuration before the import.
	d.serve(RuntimeConfig{Getenv: key})
	d.env = append(d.env, "TF_VAR_token="+secret)
	d.write(config + d.logins())
	d.must(0, "state", "rm", "conn3x_file.one")
	said = d.must(0, "import", "conn3x_file.one", h.Addr()+":/srv/imported/one")
	noSecretIn(t, d, said+d.plan(true), secret, sum)
	d.apply()
	d.plan(false)
	if got := on(t, h, "cat /srv/imported/a"); got != secret {
		t.Errorf("the import changed the file to %q", got)
	}
	if got := on(t, h, "getent shadow ada | cut -d: -f2"); got != hash {
		t.Errorf("the import changed the hash %q to %q", hash, got)
	}
}

func noSecretIn(t *testing.T, d *deployer, said string, secrets ...string) {
	t.Helper()
	places := map[string]string{"output": said}
	files, err := filepath.Glob(filepath.Join(d.dir, "*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if text, err := os.ReadFile(file); err == nil {
			places[file] = string(text) + unzipped(t, file)
		}
	}
	for where, text := range places {
		for _, s := range secrets {
			if i := strings.Index(text, s); i >= 0 {
				t.Errorf("%s: contains %q: …%s…", where, s, text[max(0, i-200):min(len(text), i+50)])
			}
		}
	}
}
