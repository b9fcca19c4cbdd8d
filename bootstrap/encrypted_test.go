package bootstrap

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/backend/relay"
	"fediversity.eu/tf-hosts/bootstrap/gather"
	"fediversity.eu/tf-hosts/internal/testbed/statekey"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// encryption returns a TF_ENCRYPTION that refuses unencrypted states.
func encryption(passphrase string) string {
	return fmt.Sprintf(`TF_ENCRYPTION=
%s
method "aes_gcm" "aes" {
  keys = key_provider.external.key
}
state {
  method   = method.aes_gcm.aes
  enforced = true
}
plan {
  method   = method.aes_gcm.aes
  enforced = true
}`, statekey.Provider("key", passphrase))
}

const rightPassphrase = "correct-horse-battery-staple"

func wantEncrypted(t *testing.T, what string, body []byte) {
	t.Helper()
	if !gjson.GetBytes(body, "encrypted_data").Exists() || bytes.Contains(body, []byte("prod.app0")) {
		t.Fatalf("%s is not encrypted: %s", what, tail(string(body)))
	}
}

func wantBytes(t *testing.T, what string, got, want []byte) {
	t.Helper()
	if !bytes.Equal(got, want) || len(want) == 0 {
		t.Errorf("%s: %d bytes that differ from the %d wanted", what, len(got), len(want))
	}
}

func (r *rig) last(t *testing.T) []byte {
	t.Helper()
	all := r.host.Stored()
	if len(all) == 0 {
		t.Fatal("the server stored nothing")
	}
	return all[len(all)-1].Body
}

func (r *rig) read(t *testing.T, path ...string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(append([]string{r.workDir()}, path...)...))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestSlowFaultEncryptedState takes an encrypted state, which only tofu can read or write, through a
// bootstrap, faults, salvage, restore and destroy. The state must always be the exact bytes that
// tofu wrote.
func TestSlowFaultEncryptedState(t *testing.T) {
	if testing.Short() {
		t.Skip("takes a minute")
	}
	for _, kind := range []string{ours, gitlab, nimbolus} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			r := newFaultRig(t, kind, 1, true)
			r.environ = []string{encryption(rightPassphrase)}

			r.host.Fault(foreigntest.Post, foreigntest.Fault{DropAfter: true})
			r.boot = true
			out := r.wantCode(t, 0, "apply")
			r.boot = false
			if !strings.Contains(out.stdout, `"prod.app0"`) {
				t.Errorf("no outputs: %s", out.stdout)
			}
			marker := r.read(t, "terraform.tfstate.migrated")
			wantEncrypted(t, "the state of cycle 1", marker)
			wantBytes(t, "what was stored first", r.host.Stored()[0].Body, marker)
			lineage := gjson.GetBytes(marker, "lineage").Str

			steps := []struct {
				name string
				// once: only with our own server, because the servers do not differ here.
				once bool
				run  func(*testing.T)
			}{
				{"steady", true, func(t *testing.T) {
					if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 0 || !strings.Contains(out.stdout, `"prod.app0"`) {
						t.Errorf("deployed %q, stdout %s", out.deployed, out.stdout)
					}
					if out := r.wantCode(t, 0, "state-list"); !strings.Contains(out.stdout, "prod.app0") {
						t.Errorf("state-list = %q", out.stdout)
					}
				}},
				{"POST answer lost", true, func(t *testing.T) {
					during(foreigntest.Post, codes{}, foreigntest.Fault{DropAfter: true}, foreigntest.Fault{Status: 502})(t, r)
				}},
				{"errored.tfstate", false, func(t *testing.T) {
					r.change()
					r.host.Fault(foreigntest.Post, foreigntest.Times(4, foreigntest.Fault{Status: http.StatusPreconditionFailed})...)
					out := r.wantCode(t, tfhosts.ExitSalvage, "apply")
					r.host.Calm()
					kept := r.waiting(t)
					if len(kept) != 1 || len(out.deployed) != 1 {
						t.Fatalf("deployed %q, kept %q", out.deployed, kept)
					}
					errored := r.read(t, "journal", filepath.Base(kept[0]))
					wantEncrypted(t, "errored.tfstate", errored)
					if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 0 {
						t.Errorf("the next apply deployed %q", out.deployed)
					}
					wantBytes(t, "what was salvaged", r.last(t), errored)
				}},
				{"conflict", true, func(t *testing.T) {
					r.change()
					r.host.Fault(foreigntest.Post, foreigntest.Times(4, foreigntest.Fault{Status: http.StatusRequestEntityTooLarge})...)
					r.wantCode(t, tfhosts.ExitSalvage, "apply")
					r.host.Calm()
					r.onMachine("colleague").wantCode(t, 0, "taint", "prod.state")
					if code, err := r.restore(false); code != 0 {
						t.Fatal(err)
					}
					wantEncrypted(t, "the merged state", r.last(t))
					if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 1 || out.deployed[0] != "prod.state" {
						t.Errorf("the next apply deployed %q, want only the node that the colleague has tainted", out.deployed)
					}
				}},
				{"journal", false, func(t *testing.T) {
					r.change()
					r.killApply(t, "relay.post")
					r.endTofu(syscall.SIGKILL)
					entries, err := relay.ReadJournal(filepath.Join(r.workDir(), "journal"))
					if err != nil || len(entries) == 0 {
						t.Fatal(err)
					}
					journaled, err := os.ReadFile(entries[len(entries)-1].Path)
					if err != nil {
						t.Fatal(err)
					}
					r.reclaimed(t, "apply", 0)
					wantBytes(t, "what was salvaged", r.last(t), journaled)
				}},
				{"wrong passphrase", true, func(t *testing.T) { r.notDecrypted(t, encryption("not-the-passphrase-at-all")) }},
				{"no TF_ENCRYPTION", true, func(t *testing.T) { r.notDecrypted(t) }},
				{"went back", true, func(t *testing.T) {
					refused(tfhosts.ExitLostState, "went back", changed(map[string]any{"serial": -1}), 1)(t, r)
				}},
				{"lost and restored", true, func(t *testing.T) {
					before := r.state(t)
					r.host.Stop()
					if err := os.RemoveAll(r.statesDir()); err != nil {
						t.Fatal(err)
					}
					r.host.Start()
					r.wantCode(t, tfhosts.ExitLostState, "apply")
					if code, err := r.restore(false); code != 0 {
						t.Fatalf("state-restore: %d, %v", code, err)
					}
					wantBytes(t, "what was restored", r.state(t), before)
					if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 0 {
						t.Errorf("deployed %q", out.deployed)
					}
				}},
				{"destroy", false, func(t *testing.T) {
					before := r.state(t)
					if code, out := r.process(t, "detach.ledger", func(o *order) { o.Verb = "destroy" }); code != -1 {
						t.Fatalf("not killed: code %d\n%s", code, tail(out))
					}
					wantBytes(t, "what was detached", r.read(t, "terraform.tfstate"), before)
					r.reclaimed(t, "destroy", 0)
					local := r.read(t, "terraform.tfstate")
					wantEncrypted(t, "the detached state", local)
					if got := gjson.GetBytes(local, "lineage").Str; got != lineage {
						t.Errorf("lineage = %q, want %q", got, lineage)
					}
					wantBytes(t, "the superseded copy", r.state(t), before)
				}},
			}
			for _, s := range steps {
				if s.once && kind != ours {
					continue
				}
				if !t.Run(s.name, func(t *testing.T) {
					s.run(t)
					if !t.Failed() {
						r.whole(t)
					}
				}) {
					return
				}
			}
		})
	}
}

// notDecrypted applies with a TF_ENCRYPTION that is not that of the state. The error must name the
// variable, nothing may be stored or deployed, and the state must stay usable.
func (r *rig) notDecrypted(t *testing.T, environ ...string) {
	t.Helper()
	before, right := r.state(t), r.environ
	r.environ = environ
	out := r.run("apply")
	r.environ = right
	if out.code != tfhosts.ExitFailed || len(out.deployed) != 0 {
		t.Fatalf("apply: code %d (%v), deployed %q, want 1 and none", out.code, out.err, out.deployed)
	}
	if hint := hintOf(out.err); !strings.Contains(hint, "TF_ENCRYPTION") {
		t.Errorf("the error %q with the hint %q does not name TF_ENCRYPTION\n%s", out.err, hint, tail(out.stderr))
	}
	wantBytes(t, "the state after it", r.state(t), before)
	if out := r.wantCode(t, 0, "apply"); len(out.deployed) != 0 {
		t.Errorf("with the right passphrase: deployed %q", out.deployed)
	}
}

// encryptedWith returns a TF_ENCRYPTION that encrypts with the first passphrase and also reads
// states of the second one. An empty passphrase means no encryption. The key is named after the
// first word of its passphrase, because OpenTofu looks up the salt by this name.
func encryptedWith(first string, fallback ...string) string {
	var b strings.Builder
	b.WriteString("TF_ENCRYPTION=\n")
	var methods []string
	for _, passphrase := range append([]string{first}, fallback...) {
		if passphrase == "" {
			b.WriteString("method \"unencrypted\" \"none\" {}\n")
			methods = append(methods, "method.unencrypted.none")
			continue
		}
		name, _, _ := strings.Cut(passphrase, "-")
		fmt.Fprintf(&b, `key_provider "pbkdf2" %[1]q {
  passphrase = %[2]q
  iterations = 200000
  hash_function = "sha256"
}
method "aes_gcm" %[1]q {
  keys = key_provider.pbkdf2.%[1]s
}
`, name, passphrase)
		methods = append(methods, "method.aes_gcm."+name)
	}
	fmt.Fprintf(&b, "state {\n  method = %s\n", methods[0])
	if len(methods) > 1 {
		fmt.Fprintf(&b, "  fallback {\n    method = %s\n  }\n", methods[1])
	}
	b.WriteString("}\n")
	return b.String()
}

// The user turns encryption on and applies, and nothing else has changed. Later the
// passphrase is changed in the same way.
func TestSlowEncryptionTurnedOnWithoutChanges(t *testing.T) {
	t.Parallel()
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	apply := func(environ string) {
		t.Helper()
		r.environ = []string{environ}
		if out := r.wantCode(t, 0, "apply"); len(out.deployed) > 0 {
			t.Errorf("deployed %q", out.deployed)
		}
	}
	apply(encryptedWith(rightPassphrase, ""))
	wantEncrypted(t, "the state on the server", r.state(t))

	stored := len(r.host.Stored())
	apply(encryptedWith(rightPassphrase, ""))
	if now := len(r.host.Stored()); now != stored {
		t.Errorf("the next apply stored %d states", now-stored)
	}
	const next = "another-battery-staple-horse"
	apply(encryptedWith(next, rightPassphrase))
	apply(encryptedWith(next)) // reads nothing that has the old passphrase
	r.whole(t)
}

// runAny also runs the verbs that Run does not have.
func (r *rig) runAny(verb string, args ...string) outcome {
	r.tb.Helper()
	if verb == "status" {
		return r.runBy(tfhosts.Verb{Name: verb}, args, func(ctx context.Context, cfg Config) error {
			seen, err := Status(ctx, cfg, tfhosts.SortedNames(r.setup.Nodes))
			return errors.Join(err, tfhosts.Exit(seen.Code()), cfg.Display.Status(cfg.Stdout, seen))
		})
	}
	return r.run(verb, args...)
}

// resultsOfAllVerbs runs each verb on a new machine, and returns what it has done and printed. args are for all of them.
func resultsOfAllVerbs(t *testing.T, r *rig, args ...string) (results []string) {
	t.Helper()
	differs := regexp.MustCompile(`.*Refreshing state.*|\w+ state lock\. .*\n|[0-9a-f]{8}-[0-9a-f-]{27}|"serial": ?\d+|` + regexp.QuoteMeta(r.dir))
	run := func(code int, command string) outcome {
		t.Helper()
		r.work = fmt.Sprint("runner", len(results))
		words := strings.Fields(command)
		out := r.runAny(words[0], slices.Concat(args, words[1:])...)
		if out.code != code {
			t.Fatalf("%s: code %d (%v), want %d\n%s%s", command, out.code, out.err, code, out.stdout, tail(out.stderr))
		}
		results = append(results, fmt.Sprintln(command, sorted(out.deployed), diffs(out), out.warns(), differs.ReplaceAllString(out.stdout, "")))
		return out
	}
	r.looking(nil)
	run(0, "apply")
	for _, command := range []string{"apply", "status", "drift", "output", "show", "refresh", "state-list", "state-show prod.app0", "validate"} {
		run(0, command)
	}
	r.looking(nil, "prod.app1")
	run(tfhosts.ExitChanges, "status")
	run(tfhosts.ExitChanges, "drift")
	r.looking([]string{gather.Drifted}, "prod.app1")
	wantDeployed(t, run(0, "apply"), "prod.app1")
	r.looking(nil)
	r.change()
	run(tfhosts.ExitChanges, "plan -detailed-exitcode")
	run(0, "plan -out=saved")
	run(0, "taint prod.app1")
	run(0, "untaint prod.app1")
	wantDeployed(t, run(0, "apply saved"), "prod.app0") // it is stale, but a new one is the same
	run(0, "taint prod.app1")
	run(tfhosts.ExitChanges, "status")
	r.writeProjectFile(t, "pulled", run(0, "state-pull").stdout)
	run(0, "state-mv prod.app1 terraform_data.other")
	run(0, "state-rm terraform_data.other")
	run(0, "state-push -force pulled")

	nodes := r.setup.Nodes // the address of another fleet
	r.setup.Nodes = map[string]tfhosts.SetupNode{"other": nodes["prod.app0"]}
	run(tfhosts.ExitLostState, "apply")
	run(tfhosts.ExitLostState, "status")
	r.setup.Nodes = nodes
	run(0, "destroy -auto-approve")
	return results
}

func (r *rig) writeProjectFile(t *testing.T, name, text string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestSlowEncryptionChangesNoResult(t *testing.T) {
	t.Parallel()
	plain := resultsOfAllVerbs(t, newRig(t, 2))
	for _, kind := range []string{"TF_ENCRYPTION", "block"} {
		t.Run(kind, func(t *testing.T) {
			r, args := newRig(t, 2), []string{}
			if r.environ = []string{encryption(rightPassphrase)}; kind == "block" {
				block := strings.NewReplacer("TF_ENCRYPTION=", "", `"KEY"`, "var.key").Replace(encryption("KEY"))
				r.inProject("main.tf", "variable \"key\" {}\nterraform {\nencryption {\n"+block+"\n}\n}\n")
				r.environ, args = nil, []string{"-var=key=" + rightPassphrase}
			}
			if diff := cmp.Diff(plain, resultsOfAllVerbs(t, r, args...)); diff != "" {
				t.Errorf("(-plain +encrypted):\n%s", diff)
			}
			for _, stored := range r.host.Stored() {
				wantEncrypted(t, "a stored state", stored.Body)
			}
			if found, _ := exec.Command("grep", "-rl", `"instances"`, r.dir, "--exclude=pulled").Output(); len(found) > 0 { // it fails if there is none
				t.Errorf("files with a plain state:\n%s", found)
			}
		})
	}
}

// Without the right key nothing is fine, although this machine has deployed the nodes. Neither is a plain state, which anybody
// can write.
func TestSlowStateThatOpenTofuRefuses(t *testing.T) {
	t.Parallel()
	r := newRig(t, 2)
	r.looking(nil)
	refuses := func(what string, environ ...string) {
		t.Helper()
		before := r.state(t)
		r.environ = environ
		for _, verb := range []string{"status", "drift", "apply"} {
			if out := r.runAny(verb); out.code != tfhosts.ExitFailed || len(out.deployed) > 0 || hintOf(out.err) == "" || out.stderr != "" {
				t.Errorf("%s: %s: code %d (%v), deployed %q\n%s", what, verb, out.code, out.err, out.deployed, out.stderr)
			}
		}
		wantBytes(t, "the state", r.state(t), before)
	}
	r.want(0, "apply")
	refuses("a plain state", encryption(rightPassphrase))
	r.environ = []string{encryptedWith(rightPassphrase, "")}
	r.want(0, "apply")
	refuses("no key")
	refuses("a wrong key", encryptedWith("correct-but-not-the-same"))

	c, err := client.New(client.FromBackend(r.setup.Backend))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	lock := client.NewLockInfo("apply", "")
	if err := c.Lock(t.Context(), lock); err != nil {
		t.Fatal(err)
	}
	r.environ = nil
	r.want(0, "force-unlock", lock.ID)
}

func TestSlowEncryptedGroups(t *testing.T) {
	t.Parallel()
	r := newGroupRig(t)
	r.environ = []string{encryption(rightPassphrase)}
	r.looking(nil, "prod.app4")
	r.wantAll(0, "apply")
	r.work = "other-machine"
	if out := r.runAny("status"); out.code != tfhosts.ExitChanges || strings.Count(out.stdout, " ok ") != 5 {
		t.Errorf("status: code %d (%v)\n%s", out.code, out.err, out.stdout)
	}
	r.wantAll(tfhosts.ExitChanges, "drift")
	r.environ = nil
	if out := r.runAny("status"); out.code != tfhosts.ExitFailed {
		t.Errorf("status without the key: code %d (%v)", out.code, out.err)
	}
}
