package provider

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// instant is a provider with the same schemas, whose resources are always as wanted. It shows how
// much time OpenTofu and the protocol need by themselves.
type instant struct{ *protocol }

func (i instant) ReadResource(_ context.Context, req *tfprotov6.ReadResourceRequest) (*tfprotov6.ReadResourceResponse, error) {
	return &tfprotov6.ReadResourceResponse{NewState: req.CurrentState, Private: req.Private}, nil
}

// PlanResourceChange makes the computed attributes of a new resource unknown.
func (i instant) PlanResourceChange(_ context.Context, req *tfprotov6.PlanResourceChangeRequest) (*tfprotov6.PlanResourceChangeResponse, error) {
	resp := &tfprotov6.PlanResourceChangeResponse{PlannedState: req.ProposedNewState, PlannedPrivate: req.PriorPrivate}
	r := i.resources[req.TypeName]
	proposed, err := decode(req.ProposedNewState, r.wire)
	if err != nil {
		return nil, err
	}
	prior, err := decode(req.PriorState, r.wire)
	if err != nil {
		return nil, err
	}
	if proposed != nil && prior == nil {
		for _, a := range r.schema.Block.Attributes {
			if a.Computed && proposed.isNull(a.Name) {
				proposed[a.Name] = cty.UnknownVal(r.wire.AttributeType(a.Name))
			}
			if a.WriteOnly {
				proposed[a.Name] = cty.NullVal(r.wire.AttributeType(a.Name))
			}
		}
		resp.PlannedState = r.encode(proposed)
	}
	return resp, nil
}

func (i instant) ApplyResourceChange(_ context.Context, req *tfprotov6.ApplyResourceChangeRequest) (*tfprotov6.ApplyResourceChangeResponse, error) {
	r := i.resources[req.TypeName]
	decoded, err := decode(req.PlannedState, r.wire)
	if err != nil {
		return nil, err
	}
	for name, v := range decoded {
		if !v.IsWhollyKnown() {
			decoded[name] = cty.NullVal(v.Type())
		}
	}
	return &tfprotov6.ApplyResourceChangeResponse{NewState: r.encode(decoded)}, nil
}

// BenchmarkCircuit applies a circuit of 30 steps to 100 logins on 10 real hosts. The metrics are
// ratios: the time to compile the circuit to that of a plan without changes, that plan to one of
// OpenTofu with the instant provider, and a first plan and apply with the locals of a circuit to
// one with plain dependencies. With -short, the circuit is small.
func BenchmarkCircuit(b *testing.B) {
	steps, perHost, hosts := 30, 10, make([]fleettest.HostConfig, 10)
	if testing.Short() {
		steps, perHost, hosts = 4, 2, hosts[:4]
	}
	fleettest.Require(b)
	ports := "MaxStartups 200\nAddressFamily inet\n" // sshd listens on 16 sockets at the most
	for i := range perHost {
		ports += fmt.Sprintf("Port %d\n", 22+i)
	}
	for i := range hosts {
		hosts[i] = fleettest.HostConfig{SSHDConfig: ports, NoPenalties: true, Users: []fleettest.User{{Name: "deploy", Sudo: fleettest.SudoNoPassword}}}
	}
	fleet := fleettest.New(b, fleettest.Config{Hosts: hosts})
	ours := newDeployer(b, fleet, RuntimeConfig{})

	program := filepath.Join(ours.dir, "tf-hosts")
	build := exec.Command("go", "build", "-o", program, "../../../cmd/tf-hosts")
	if out, err := build.CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	var text strings.Builder
	text.WriteString("circuit \"bench\" {\n  hosts = {\n")
	for i, h := range fleet.Hosts {
		for j := range perHost {
			fmt.Fprintf(&text, "    h%d-%d = { address = %q, port = %d, host_key = %q }\n", i, j, h.Addr(), 22+j, h.HostKey())
		}
	}
	fmt.Fprintf(&text, "  }\n  ssh {\n    user = \"deploy\"\n    become = true\n    private_key_file = %q\n  }\n", fleet.KeyFile())
	for i := range steps {
		fmt.Fprintf(&text, "  step \"s%d\" {\n    file {\n      path = \"/srv/bench/${host.key}-%[1]d\"\n      content = \"%[1]d on ${host.key}\\n\"\n      directory_mode = \"0755\"\n    }\n  }\n", i)
	}
	text.WriteString("}\n")
	file := filepath.Join(ours.dir, "circuits", "bench.circuit.hcl")
	if err := os.Mkdir(filepath.Dir(file), 0o700); err != nil {
		b.Fatal(err)
	}
	for name, text := range map[string]string{file: text.String(), filepath.Join(ours.dir, "tf-hosts.json"): `{"version": 1, "circuits": ["circuits"]}`} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			b.Fatal(err)
		}
	}
	run := func(verb string) []byte {
		cmd := exec.Command(program, verb)
		var stderr bytes.Buffer
		cmd.Dir, cmd.Stderr = ours.dir, &stderr
		cmd.Env = append(os.Environ(), "TF_HOSTS_TOFU="+ours.bin, "BOOTSTRAP_STATE_DIR="+filepath.Join(ours.dir, "work"))
		out, err := cmd.Output()
		if err != nil {
			b.Fatalf("%s: %v\n%s", verb, err, stderr.Bytes())
		}
		return out
	}
	took := func(run func()) float64 {
		begin := time.Now()
		run()
		return time.Since(begin).Seconds()
	}
	var compiled []byte
	compile := func() {
		var err error
		if compiled, err = exec.Command(program, "circuit", "show", file).Output(); err != nil {
			b.Fatal(err)
		}
	}
	write := func(d *deployer, config string) {
		if err := os.WriteFile(filepath.Join(d.dir, "main.tf"), []byte(config), 0o600); err != nil {
			b.Fatal(err)
		}
	}
	compile()
	write(ours, string(compiled))
	b.Logf("the first apply, of %d files: %.1f s", steps*perHost*len(hosts), took(func() { run("apply") }))

	server, err := NewServer(NewRuntime(RuntimeConfig{}))
	if err != nil {
		b.Fatal(err)
	}
	server.protocol = func() tfprotov6.ProviderServer { return instant{newProtocol(server.hosts)} }
	serving, err := server.Start(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	defer func() {
		serving.Stop()
		if err := server.Close(); err != nil {
			b.Error(err)
		}
	}()
	bare := *ours
	bare.env = []string{serving.Env, "GOGC=400"} // what tf-hosts sets
	if err := os.WriteFile(filepath.Join(ours.dir, "terraform.tfstate"), run("state-pull"), 0o600); err != nil {
		b.Fatal(err)
	}

	// With plain dependencies, each step depends on the one before it, without a local value between them.
	plain := regexp.MustCompile(`\[local\.conn3x_bench__after_(\w+)\]`).ReplaceAllString(string(compiled), "[conn3x_file.bench__$1]")
	plain = regexp.MustCompile(`(?m)^  conn3x_bench__after_.*\n`).ReplaceAllString(plain, "")
	if strings.Contains(plain, "__after_") || strings.Count(plain, "depends_on") != steps-1 {
		b.Fatalf("the steps do not depend on each other plainly:\n%s", plain)
	}
	allNew := func(config string) float64 {
		d := bare
		d.dir = b.TempDir()
		write(&d, config)
		return took(func() {
			d.must(0, "plan", "-out=plan")
			d.must(0, "apply", "plan")
		})
	}
	for b.Loop() {
		compiling := took(compile)
		planned := took(func() {
			if out := run("plan"); !bytes.Contains(out, []byte("No resource has changed")) {
				b.Fatalf("the plan is not empty:\n%s", out)
			}
		})
		floor := took(func() { bare.plan(false) })
		b.Logf("compiled in %.3f s; a plan without changes %.1f s, with an instant provider %.1f s", compiling, planned, floor)
		b.ReportMetric(compiling/planned, "compile/plan")
		b.ReportMetric(planned/floor, "plan/protocol")
		locals, chain := allNew(string(compiled)), allNew(plain)
		b.Logf("plan and apply of all that is new: through locals %.1f s, through dependencies %.1f s", locals, chain)
		b.ReportMetric(locals/chain, "locals/chain")
	}
}
