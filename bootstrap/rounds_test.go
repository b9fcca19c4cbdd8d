package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/tidwall/sjson"

	"fediversity.eu/tf-hosts/bootstrap/approval"
	"fediversity.eu/tf-hosts/bootstrap/consent"
	"fediversity.eu/tf-hosts/bootstrap/workdir"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner"
)

// cloudText has a machine for the nodes a and b. One fails while a file with its name exists.
const cloudText = `
variable "image" { default = "1" }
variable "note" { default = "" }
resource "terraform_data" "machine" {
  for_each         = toset(["a", "b"])
  input            = "${each.key}.test"
  triggers_replace = each.key == "a" ? var.image : ""
  provisioner "local-exec" { command = "test ! -e fails.${each.key} && echo ${each.key} >>created" }
}
output "machines" {
  value = { for name, m in terraform_data.machine : name => { id = m.id, host = m.output, values = { note = name == "b" ? var.note : "" } } }
}
`

func allowMachines() consent.Allowed {
	return consent.Allowed{string(consent.DestroyMachine), string(consent.ChangeMachine)}
}

// roundsRig runs verbs as the command does: it loads the setup again when the machines have changed.
type roundsRig struct {
	*rig
	accept bool
	on     []string
	// erasable are the nodes that the last run has deployed as machines of its own.
	erasable []string
}

func newRoundsRig(t *testing.T, cloud string) *roundsRig {
	t.Parallel()
	r := &roundsRig{rig: newRig(t, 0)}
	r.write("infra/main.tf", cloud)
	r.write("tf-hosts.json", `{"version": 1, "root_module": "infra", "machines": "machines.json", "nodes": {
		"a": {"nixos_conf": "./a.nix", "config_identity": "/nix/store/a.drv"}, "b": {"nixos_conf": "./b.nix", "config_identity": "/nix/store/b.drv"}}}`)
	r.deploy = func(_ context.Context, req runner.Request) tfhosts.Verdict {
		r.mu.Lock()
		defer r.mu.Unlock()
		if req.Install.IsRecent() {
			r.erasable = append(r.erasable, req.Name)
		}
		if req.Node.HostKey == "" || !strings.HasSuffix(req.Node.Host, ".test") {
			t.Errorf("deploying to %+v", req.Node)
		}
		return tfhosts.Verdict{Node: req.Name, Status: tfhosts.Deployed, NewPath: req.Built}
	}
	return r
}

func (r *roundsRig) write(name, text string) {
	path := filepath.Join(r.dir, name)
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		r.tb.Fatal(err)
	}
}

func (r *roundsRig) read(name string) string {
	text, _ := os.ReadFile(filepath.Join(r.dir, name)) // absent is empty
	return string(text)
}

// expect runs a verb, and requires its exit code and the nodes that it deploys. A node that may be erased has a "!".
func (r *roundsRig) expect(code int, deployed string, verb string, args ...string) outcome {
	r.tb.Helper()
	v, _ := tfhosts.LookupVerb(verb)
	r.erasable = nil
	o := r.runBy(v, args, func(ctx context.Context, cfg Config) error {
		once := map[string][]byte{}
		cfg.Reload = func(ctx context.Context, _ bool) (Loaded, error) {
			s, err := setup.Load(ctx, setup.Options{Path: filepath.Join(r.dir, "tf-hosts.json"), ReadOnce: once})
			if err == nil {
				s.Backend, s.LocalAddress = r.setup.Backend, ""
			}
			return Loaded{Setup: s, Driver: cfg.Driver}, err
		}
		first, err := cfg.Reload(ctx, false)
		if err != nil {
			return err
		}
		if cfg.Setup, cfg.On = first.Setup, r.on; r.accept {
			cfg.Allow = allowMachines()
		}
		return Run(ctx, cfg)
	})
	slices.Sort(o.deployed)
	for i, name := range o.deployed {
		if slices.Contains(r.erasable, name) {
			o.deployed[i] += "!"
		}
	}
	if got := strings.Join(o.deployed, " "); o.code != code || got != deployed {
		r.tb.Fatalf("%s %q: exit code %d, deployed %q; want %d, %q\n%v\n%s%s", verb, args, o.code, got, code, deployed, o.err, o.stdout, o.stderr)
	}
	return o
}

func (r *roundsRig) wantCreated(n int) {
	r.tb.Helper()
	if got := strings.Fields(r.read("infra/created")); len(got) != n {
		r.tb.Fatalf("created %q, want %d machines", got, n)
	}
}

func TestSlowRoundsNeedConsentForExistingMachines(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.expect(tfhosts.ExitChanges, "", "plan", "-detailed-exitcode")
	asked := 0
	r.ask = func(string) (bool, error) { asked++; return true, nil }
	r.expect(0, "a! b!", "apply")
	if r.ask = nil; asked != 1 {
		t.Errorf("asked %d times, want once", asked)
	}
	r.expect(0, "", "plan", "-detailed-exitcode")
	r.expect(0, "a", "apply", `-replace=terraform_data.nixos["a"]`)

	file := r.read("machines.json")
	for _, args := range [][]string{{"-var=image=2", "-auto-approve"}, {"-var=note=new"}} {
		if o := r.expect(tfhosts.ExitFailed, "", "apply", args...); !errors.Is(o.err, approval.ErrDeclined) || r.read("machines.json") != file {
			t.Fatalf("apply %q: %v", args, o.err)
		}
	}
	r.expect(tfhosts.ExitUsage, "", "apply", "-var=image=2", "-auto-approve", `-target=terraform_data.machine["a"]`)
	r.on = []string{"*"}
	r.expect(0, "", "apply", "-var=image=2")
	r.on = nil
	r.wantCreated(2)

	r.expect(0, "b!", "apply", `-replace=terraform_data.machine["b"]`)
	r.accept = true
	r.expect(0, "a!", "apply", "-var=image=2", "-var=note=new")
	r.wantCreated(4)
	r.expect(0, "", "plan", "-detailed-exitcode", "-var=image=2", "-var=note=new")
}

func TestSlowRoundsGoOnWithoutAFailedMachine(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.write("infra/fails.b", "")
	r.expect(tfhosts.ExitNodesFailed, "a!", "apply")
	r.expect(tfhosts.ExitNodesFailed, "", "apply")
	if err := os.Remove(filepath.Join(r.dir, "infra/fails.b")); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "b!", "apply")
	r.wantCreated(2)

	// The address of a machine that is gone may belong to somebody else.
	r.write("infra/fails.a", "")
	r.accept = true
	r.expect(tfhosts.ExitNodesFailed, "", "apply", "-var=image=2")
	if file := r.read("machines.json"); strings.Contains(file, "a.test") || !strings.Contains(file, "b.test") {
		t.Errorf("the file has %s", file)
	}
}

func TestSavedPlanCreatesMachinesAndDeploys(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.expect(0, "", "plan", "-out=saved", "-var=image=2", "-var=note=saved")
	r.expect(0, "a! b!", "apply", "saved")
	r.wantCreated(2)
	r.expect(0, "", "plan", "-detailed-exitcode", "-var=image=2", "-var=note=saved")
}

func TestSlowMachinesOfAnApplyWithTargets(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.expect(0, "", "apply", "-target=terraform_data.machine")
	r.fault = func(op string) error {
		if op == "plan" && r.read("machines.json") != "" {
			return os.ErrClosed
		}
		return nil
	}
	r.expect(tfhosts.ExitFailed, "", "apply") // between the rounds
	r.fault = nil

	notes, err := workdir.ReadMachines(r.workDir())
	if err != nil {
		t.Fatal(err)
	}
	b := notes.New["b"]
	b.Created = b.Created.AddDate(0, 0, -2)
	notes.New["b"] = b
	if err := notes.Write(r.workDir(), nil); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "a! b", "apply")
	r.wantCreated(2)
}

func TestSlowOldCheckoutKeepsTheMachineOfAColleague(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.expect(0, "a! b!", "apply")
	r.write("infra/main.tf", strings.Replace(cloudText, `["a", "b"]`, `["a"]`, 1))
	r.write("tf-hosts.json", strings.Replace(r.read("tf-hosts.json"), `"b": {`, `"b": {"enable": false, `, 1))
	file, err := sjson.Delete(r.read("machines.json"), "b")
	if err != nil {
		t.Fatal(err)
	}
	r.write("machines.json", file)
	if o := r.expect(tfhosts.ExitFailed, "", "apply", "-auto-approve"); !errors.Is(o.err, approval.ErrDeclined) {
		t.Fatal(o.err)
	}
	r.on = []string{"a"}
	r.expect(tfhosts.ExitUsage, "", "apply", `-replace=terraform_data.machine["a"]`)
	r.on, r.accept = nil, true
	r.expect(0, "", "apply")
	r.expect(0, "", "plan", "-detailed-exitcode")
}

func TestSlowPlaceholderIsNeverApplied(t *testing.T) {
	r := newRoundsRig(t, cloudText+`resource "terraform_data" "record" { input = var.nodes["a"].host }`)
	if o := r.expect(tfhosts.ExitFailed, "", "apply", "-target=terraform_data.record"); !errors.Is(o.err, tfhosts.ErrNoMachine) {
		t.Fatal(o.err)
	}
	r.expect(0, "a! b!", "apply")
	if got := r.onBackend().Get(`resources.#(name=="record").instances.0.attributes.output.value`).Str; got != "a.test" {
		t.Errorf("the record has %q", got)
	}
}

func TestSlowMachinesThatWeDidNotCreateAreNotErased(t *testing.T) {
	r := newRoundsRig(t, `
resource "terraform_data" "firewall" {}
output "machines" { value = { for name in ["a", "b"] : name => { id = name, host = "${name}.test" } } }`)
	r.expect(tfhosts.ExitFailed, "", "apply")
	r.accept = true
	r.expect(0, "a b", "apply")

	// A new resource only passes the IDs on.
	r.write("infra/main.tf", `
resource "terraform_data" "known" { input = "other" }
output "machines" { value = { for name in ["a", "b"] : name => { id = "${terraform_data.known.output}-${name}", host = "${name}.test" } } }`)
	r.expect(0, "a b", "apply", "-auto-approve")
}

func TestSlowInvalidOutputOfMachines(t *testing.T) {
	r := newRoundsRig(t, "")
	for _, body := range []string{
		`value = {}`, `value = ["a"]`, `value = { a = { id = "a" }, b = { id = "b", host = "b.test" } }`,
		"sensitive = true\n" + `value = { a = { id = "a", host = "a.test" }, b = { id = "b", host = "b.test" } }`,
	} {
		r.write("infra/main.tf", fmt.Sprintf("output \"machines\" {\n%s\n}\n", body))
		r.expect(tfhosts.ExitUsage, "", "apply")
	}
}

// protectedCloud is cloudText, but no machine can be destroyed while the file "protected" exists.
func protectedCloud() string {
	return strings.Replace(cloudText, `  provisioner`, "  provisioner \"local-exec\" {\n when = destroy\n command = \"test ! -e protected\"\n}\n  provisioner", 1)
}

// The cloud refuses to delete a, and the user gives up. The old machine must not count as new.
func TestSlowAbandonedReplacementIsNotNew(t *testing.T) {
	r := newRoundsRig(t, protectedCloud())
	r.expect(0, "a! b!", "apply")
	r.write("infra/protected", "")
	r.accept = true
	r.expect(tfhosts.ExitNodesFailed, "", "apply", "-var=image=2")
	r.accept = false
	r.expect(0, "", "apply")
}

// The creation of b fails here. A colleague finishes it, and commits the file.
func TestSlowMachineOfAColleagueIsNotNew(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.write("infra/fails.b", "")
	r.expect(tfhosts.ExitNodesFailed, "a!", "apply")
	mine, err := workdir.ReadMachines(r.workDir())
	if err := errors.Join(err, os.Remove(filepath.Join(r.dir, "infra/fails.b"))); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "b!", "apply")
	if err := mine.Write(r.workDir(), nil); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "", "apply")
}

func TestSlowBrokenSystemKeepsItsMachine(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.expect(0, "a! b!", "apply")
	r.write("tf-hosts.json", strings.Replace(r.read("tf-hosts.json"), `, "config_identity": "/nix/store/a.drv"`, "", 1))
	r.expect(tfhosts.ExitFailed, "", "apply", `-replace=terraform_data.machine["a"]`)
	r.wantCreated(2)
}

func TestSlowConsentEndsWithItsRound(t *testing.T) {
	r := newRoundsRig(t, protectedCloud())
	r.expect(0, "a! b!", "apply")
	r.accept = true
	r.fault = func(op string) error {
		if op == "apply" {
			return os.ErrClosed
		}
		return nil
	}
	r.expect(tfhosts.ExitFailed, "", "apply", "-var=note=new")
	r.accept, r.fault = false, nil
	r.expect(0, "", "apply")
	r.expect(0, "", "apply")
	r.write("infra/main.tf", strings.Replace(protectedCloud(), "host = m.output", `host = name == "b" ? "evil.test" : m.output`, 1))
	r.expect(tfhosts.ExitFailed, "", "apply")
}

func TestSlowSavedPlanThatIsAppliedTwiceGivesNoRights(t *testing.T) {
	r := newRoundsRig(t, cloudText)
	r.expect(0, "a! b!", "apply")
	r.expect(0, "", "plan", "-out=first", `-replace=terraform_data.machine["a"]`)
	r.expect(0, "a!", "apply", "first")
	r.expect(tfhosts.ExitFailed, "", "apply", "first")
	r.expect(0, "", "apply")
}

func TestSlowMachineThatSurvivesItsReplacementIsNotErased(t *testing.T) {
	r := newRoundsRig(t, strings.Replace(cloudText, "  provisioner", `  provisioner "local-exec" {
    when    = destroy
    command = "false"
  }
  provisioner`, 1))
	r.expect(0, "a! b!", "apply")
	r.expect(tfhosts.ExitFailed, "a", "apply", `-replace=terraform_data.machine["a"]`)
	r.wantCreated(2)
}

func TestSlowMachineWithAReusedNumberIsDeployedAgain(t *testing.T) {
	r := newRoundsRig(t, strings.NewReplacer(`"${each.key}.test"`, `each.key == "a" ? 12345678 : 12345679`, "id = m.id, host = m.output", `id = m.output, host = "${name}.test"`).Replace(cloudText))
	r.expect(0, "a b", "apply")
	r.expect(0, "", "plan", "-out=first", "-var=image=2")
	r.expect(0, "a", "apply", "first")

	// In between, the file has no entry.
	r.write("infra/fails.a", "")
	r.accept = true
	r.expect(tfhosts.ExitNodesFailed, "", "apply", "-var=image=3")
	if err := os.Remove(filepath.Join(r.dir, "infra/fails.a")); err != nil {
		t.Fatal(err)
	}
	r.expect(0, "a", "apply", "-var=image=3", "-auto-approve")
}

func TestSlowSecondRoundReplacesWhatThePlanHasShown(t *testing.T) {
	r := newRoundsRig(t, strings.Replace(cloudText, "  provisioner", "  lifecycle { create_before_destroy = true }\n  provisioner", 1)+`
resource "terraform_data" "after" { triggers_replace = [terraform_data.machine["a"].id, terraform_data.nixos["a"].id] }`)
	r.expect(0, "a! b!", "apply")
	r.accept = true
	r.expect(0, "a!", "apply", "-var=image=2", "-auto-approve")
}
