package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/circuit/provider"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

// stepPeers is a fleet on which tf-hosts and Ansible apply the same steps, each in its own
// directory.
type stepPeers struct {
	*peers
	tofu string
}

func newStepPeers(b *testing.B, hosts int) *stepPeers {
	fleettest.Require(b)
	fleet := fleettest.New(b, fleettest.Config{Hosts: fleettest.Hosts(hosts)})
	r := newRig(b, fleet)
	engine := tofutest.Engine(b)
	return &stepPeers{peers: &peers{rig: r}, tofu: engine.Path}
}

// reset removes what the steps have created.
func (p *stepPeers) reset() {
	p.t.Helper()
	p.onAll("rm -rf /srv/ours /srv/theirs; mkdir /srv/ours /srv/theirs")
}

// onAll runs a script on each host, where it must succeed.
func (p *stepPeers) onAll(script string) {
	p.t.Helper()
	for _, h := range p.fleet.Hosts {
		if _, err := h.Shell(p.t.Context(), script); err != nil {
			p.t.Fatal(err)
		}
	}
}

// benchStep is a step in a circuit, and the Ansible task that does the same.
type benchStep struct{ circuit, task string }

func fileStep(i int) benchStep {
	return benchStep{
		fmt.Sprintf("file {\n path = \"/srv/ours/file%d\"\n content = \"line %[1]d\\n\"\n mode = \"0644\"\n}", i),
		fmt.Sprintf("copy: {dest: /srv/theirs/file%d, content: \"line %[1]d\\n\", mode: '0644'}", i),
	}
}

func files(n int) []benchStep {
	all := make([]benchStep, n)
	for i := range all {
		all[i] = fileStep(i)
	}
	return all
}

// thirtySteps returns 20 files, 4 lines of another file, 3 units and 3 commands.
func thirtySteps() []benchStep {
	all := files(20)
	for i := range 4 {
		all = append(all, benchStep{
			fmt.Sprintf("line {\n path = \"/srv/ours/lines\"\n regexp = \"^key%d=\"\n line = \"key%[1]d=on\"\n create = true\n}", i),
			fmt.Sprintf("lineinfile: {path: /srv/theirs/lines, regexp: '^key%d=', line: 'key%[1]d=on', create: true}", i),
		})
	}
	for _, unit := range []string{"ssh", "dbus", "systemd-journald"} {
		all = append(all, benchStep{
			fmt.Sprintf("service {\n name = %q\n state = \"started\"\n}", unit),
			fmt.Sprintf("systemd: {name: %s, state: started}", unit),
		})
	}
	for i := range 3 {
		all = append(all, benchStep{
			fmt.Sprintf("command {\n command = \"touch /srv/ours/made%d\"\n creates = \"/srv/ours/made%[1]d\"\n}", i),
			fmt.Sprintf("command: {cmd: touch /srv/theirs/made%d, creates: /srv/theirs/made%[1]d}", i),
		})
	}
	return all
}

// benchSize returns 20 hosts and thirtySteps. With -short, it returns 4 hosts and one step of each type.
func benchSize() (hosts int, steps []benchStep) {
	if steps = thirtySteps(); testing.Short() {
		return 4, []benchStep{steps[0], steps[20], steps[24], steps[27]}
	}
	return 20, steps
}

// writeCircuit writes the steps as a compiled circuit and as a playbook.
func (p *stepPeers) writeCircuit(steps []benchStep) {
	p.t.Helper()
	p.writeSources(steps, benchStep{})
	if err := os.MkdirAll(filepath.Join(p.dir, "graph"), 0o700); err != nil {
		p.t.Fatal(err)
	}
	p.writeFile("graph/main.tf", p.want(0, "circuit", "show", "bench.circuit.hcl").stdout)
}

// writeSources writes the steps as a circuit and as a playbook. more is added to the end of the circuit and of the play.
func (p *stepPeers) writeSources(steps []benchStep, more benchStep) {
	p.t.Helper()
	var circuit, tasks strings.Builder
	circuit.WriteString("circuit \"bench\" {\n hosts = {\n")
	inventory := "[all]\n"
	for i, h := range p.fleet.Hosts {
		fmt.Fprintf(&circuit, "  h%d = { address = %q, host_key = %q }\n", i, h.Addr(), h.HostKey())
		inventory += fmt.Sprintf("h%d ansible_host=%s\n", i, h.Addr())
	}
	fmt.Fprintf(&circuit, " }\n ssh {\n  user = \"root\"\n  private_key_file = %q\n }\n", p.fleet.KeyFile())
	for i, s := range steps {
		fmt.Fprintf(&circuit, "step \"s%d\" {\n%s\n}\n", i, s.circuit)
		fmt.Fprintf(&tasks, "    - %s\n", s.task)
	}
	circuit.WriteString(more.circuit + "}\n")
	inventory += "[all:vars]\nansible_user=root\nansible_ssh_common_args=-F " + p.sshConfig() + "\n"
	p.writeFile("inventory", inventory)
	p.writeFile("playbook.yml", "- hosts: all\n  gather_facts: false\n  tasks:\n"+tasks.String()+more.task)
	p.writeFile("bench.circuit.hcl", circuit.String())
}

// counted has the time, the round trips and the logins of a command of tf-hosts.
type counted struct {
	seconds        float64
	trips, authent int // of all hosts
}

// ours runs one verb of tofu like tf-hosts does: this process serves the provider, with its own
// connections, and reads all steps of the state at once.
func (p *stepPeers) ours(code int, args ...string) counted {
	p.t.Helper()
	before := p.logins()
	hosts := provider.NewRuntime(provider.RuntimeConfig{Home: p.dir, Getenv: func(string) string { return "" }})
	begin := time.Now()
	server, err := provider.NewServer(hosts)
	if err != nil {
		p.t.Fatal(err)
	}
	state, err := os.ReadFile(filepath.Join(p.dir, "graph", "terraform.tfstate"))
	if err != nil && !os.IsNotExist(err) {
		p.t.Fatal(err)
	}
	if err := hosts.PrepareRefresh(state, true); err != nil {
		p.t.Fatal(err)
	}
	serving, err := server.Start(p.t.Context())
	if err != nil {
		p.t.Fatal(err)
	}
	cmd := exec.Command(p.tofu, args...)
	cmd.Dir = filepath.Join(p.dir, "graph")
	cmd.Env = append(os.Environ(), serving.Env, "TF_CLI_CONFIG_FILE="+os.DevNull, "CHECKPOINT_DISABLE=1")
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err = cmd.Run()
	serving.Stop()
	c := counted{trips: hosts.Conns.Trips()}
	if cerr := server.Close(); cerr != nil {
		p.t.Fatal(cerr)
	}
	c.seconds = time.Since(begin).Seconds()
	if got := cmd.ProcessState.ExitCode(); got != code {
		p.t.Fatalf("tofu %q: %v, want exit code %d\n%s", args, err, code, out.String())
	}
	c.authent = p.logins() - before
	return c
}

// logins returns the number of authentications on all hosts so far.
func (p *stepPeers) logins() int {
	n := 0
	for _, h := range p.fleet.Hosts {
		n += p.sshCount(h).Accepted
	}
	return n
}

// playbook returns the path of Ansible, or "" if it is not installed or its Python does not run on
// the hosts.
func (p *stepPeers) playbook() string {
	p.t.Helper()
	playbook, err := exec.LookPath("ansible-playbook")
	if err != nil {
		p.t.Log("no ansible-playbook on PATH: no ratio to Ansible")
		return ""
	}
	// The hosts have no Python, so they get the one of this machine.
	pack := exec.Command("sh", "-ec", `
		python=$(readlink -f /usr/bin/python3)
		lib=$("$python" -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
		libs=$(ldd "$python" "$lib"/lib-dynload/*.so | sed -n 's/.* => \(\/[^ ]*\) .*/\1/p' | sort -u | grep -v '/libc\.so\|/libm\.so')
		exec tar -C / -ch --exclude=test --exclude=idlelib --exclude=lib2to3 --exclude='config-*' "$python" /usr/bin/python3 "$lib" $libs`)
	tree, err := pack.Output()
	if err != nil {
		p.t.Logf("packing this machine's Python: %v: no ratio to Ansible", err)
		return ""
	}
	for _, h := range p.fleet.Hosts {
		if _, err := h.ExecInput(p.t.Context(), string(tree), "tar", "-C", "/", "-x", "--skip-old-files"); err != nil {
			p.t.Fatal(err)
		}
		if _, err := h.Exec(p.t.Context(), "/usr/bin/python3", "-c", "import json, hashlib, subprocess, ctypes, zipfile"); err != nil {
			p.t.Logf("this machine's Python does not run on the hosts: %v: no ratio to Ansible", err)
			return ""
		}
	}
	return playbook
}

// theirs runs the tasks on all hosts at once. changes is whether they must change something.
func (p *stepPeers) theirs(playbook string, changes bool) float64 {
	p.t.Helper()
	cmd := exec.Command(playbook, "-i", "inventory", "--forks", fmt.Sprint(len(p.fleet.Hosts)), "playbook.yml")
	cmd.Dir = p.dir
	cmd.Env = append(os.Environ(), "ANSIBLE_PIPELINING=True", "ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3", "ANSIBLE_NOCOLOR=1", "HOME="+p.dir)
	begin := time.Now()
	out, err := cmd.CombinedOutput()
	spent := time.Since(begin).Seconds()
	if err != nil {
		p.t.Fatalf("%v\n%s", err, out)
	}
	if quiet := strings.Count(string(out), "changed=0 "); changes == (quiet == len(p.fleet.Hosts)) {
		p.t.Fatalf("Ansible changed %d of %d hosts\n%s", len(p.fleet.Hosts)-quiet, len(p.fleet.Hosts), out)
	}
	return spent
}

// program builds the program like "make build", because the test binary starts more slowly.
func (p *stepPeers) program() string {
	p.t.Helper()
	binary := filepath.Join(p.dir, "tf-hosts-built")
	build := exec.Command("go", "build", "-trimpath", "-ldflags", "-s -w", "-o", binary, ".")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		p.t.Fatalf("%v\n%s", err, out)
	}
	return binary
}

// BenchmarkStepsOneHost reads 50 files on one host that are already as wanted. The metrics are
// ratios of Ansible's time to that of a pass, of a plan of 50 resources and of a plan of a circuit,
// whose steps OpenTofu plans one after the other. It also reports the round trips and
// authentications of each.
func BenchmarkStepsOneHost(b *testing.B) {
	p := newStepPeers(b, 1)
	h := p.fleet.Hosts[0]
	p.reset()
	p.writeCircuit(files(50))
	circuit, err := os.ReadFile(filepath.Join(p.dir, "graph", "main.tf"))
	if err != nil {
		b.Fatal(err)
	}
	ssh := fmt.Sprintf("ssh {\n host = %q\n host_key = %q\n user = \"root\"\n private_key_file = %q\n}\n", h.Addr(), h.HostKey(), p.fleet.KeyFile())
	resources := "terraform {\n required_providers {\n conn3x = {\n source = \"" + provider.Source + "\"\n}\n}\n}\n"
	for i, s := range files(50) {
		resources += strings.TrimSuffix(strings.Replace(s.circuit, "file {", fmt.Sprintf("resource \"conn3x_file\" \"f%d\" {", i), 1), "}") + ssh + "}\n"
	}
	binary := p.program()
	pass := func() float64 {
		cmd := exec.Command(binary, "pass", "bench.circuit.hcl", "--host", "ssh://root@"+h.Addr(), "--key-file", p.fleet.KeyFile(), "--host-key", h.HostKey())
		cmd.Dir, cmd.Env = p.dir, append(os.Environ(), "HOME="+p.dir, "BOOTSTRAP_STATE_DIR="+filepath.Join(p.dir, "pass"))
		return p.timed(cmd)
	}
	// plan applies a graph, then plans it again.
	plan := func(what, graph string) float64 {
		p.writeFile("graph/main.tf", graph)
		p.ours(0, "apply", "-auto-approve")
		plan := p.ours(0, "plan", "-detailed-exitcode")
		if plan.trips > 2 || plan.authent != 1 {
			b.Errorf("a plan of 50 %s took %d round trips and %d authentications, want at most 2 and 1", what, plan.trips, plan.authent)
		}
		b.ReportMetric(float64(plan.trips), "trips")
		b.ReportMetric(float64(plan.authent), "auth")
		return plan.seconds
	}
	playbook := p.playbook()
	p.ours(0, "apply", "-auto-approve")
	if playbook != "" {
		p.theirs(playbook, true)
	}
	for b.Loop() {
		alone, ordered, passed := plan("resources", resources), plan("steps of a circuit", string(circuit)), pass()
		b.Logf("50 converged files: a plan of resources %.2f s, of a circuit %.2f s, a pass %.2f s", alone, ordered, passed)
		if playbook != "" {
			spent := p.theirs(playbook, false)
			b.Logf("Ansible %.2f s", spent)
			b.ReportMetric(spent/alone, "ansible/plan")
			b.ReportMetric(spent/ordered, "ansible/circuit")
			b.ReportMetric(spent/passed, "ansible/pass")
		}
	}
}

// BenchmarkStepsTwentyHosts applies a circuit of 30 steps to 20 hosts: the first time, and when
// everything is as wanted. The metrics are ratios of Ansible's time to that of an apply of
// OpenTofu.
func BenchmarkStepsTwentyHosts(b *testing.B) {
	hosts, steps := benchSize()
	p := newStepPeers(b, hosts)
	p.writeCircuit(steps)
	playbook := p.playbook()
	for b.Loop() {
		p.reset()
		for _, file := range []string{"terraform.tfstate", "terraform.tfstate.backup"} {
			if err := os.Remove(filepath.Join(p.dir, "graph", file)); err != nil && !os.IsNotExist(err) {
				b.Fatal(err)
			}
		}
		first := p.ours(0, "apply", "-auto-approve")
		again := p.ours(0, "apply", "-auto-approve")
		if again.trips > 2*hosts || again.authent != hosts || first.authent != hosts {
			b.Errorf("%d round trips for reads, %d and %d authentications of %d hosts", again.trips, first.authent, again.authent, hosts)
		}
		b.Logf("%d hosts, %d steps: the first apply %.1f s in %d round trips, another %.1f s in %d", hosts, len(steps), first.seconds, first.trips, again.seconds, again.trips)
		b.ReportMetric(float64(again.trips)/float64(hosts), "trips/host")
		b.ReportMetric(float64(again.authent)/float64(hosts), "auth/host")
		if playbook != "" {
			theirFirst := p.theirs(playbook, true)
			theirAgain := p.theirs(playbook, false)
			b.Logf("Ansible: the first %.1f s, another %.1f s", theirFirst, theirAgain)
			b.ReportMetric(theirFirst/first.seconds, "ansible/first")
			b.ReportMetric(theirAgain/again.seconds, "ansible/again")
		}
	}
}

// BenchmarkStepsRolling rolls a change out to 20 hosts, in four batches. The first of 30 steps changes a file on each host,
// and its handler restarts a unit. The metric is the ratio of Ansible's time with "serial" to that of the whole command
// "tf-hosts apply --batch-size". It should be at least 5.
func BenchmarkStepsRolling(b *testing.B) {
	hosts, steps := benchSize()
	p, batch := newStepPeers(b, hosts), fmt.Sprint(hosts/4)
	p.more = map[string]any{"circuits": []string{"bench.circuit.hcl"}}
	p.reset()
	p.onAll(`for who in ours theirs; do
printf '[Service]\nExecStartPre=/bin/cp /srv/%s/version /srv/%s/running\nExecStart=/bin/sleep infinity\n' $who $who >/etc/systemd/system/$who.service
done; systemctl daemon-reload`)
	binary, playbook, version := p.program(), p.playbook(), 0
	// roll applies the next version.
	roll := func(args ...string) float64 {
		version++
		steps[0] = benchStep{
			fmt.Sprintf("file {\n path = \"/srv/ours/version\"\n content = \"v%d\"\n mode = \"0644\"\n}\nnotify = [\"restart\"]", version),
			fmt.Sprintf("{copy: {dest: /srv/theirs/version, content: v%d, mode: '0644'}, notify: restart}", version),
		}
		p.writeSources(steps, benchStep{
			"handler \"restart\" {\n service {\n name = \"ours\"\n}\n}\n",
			"  serial: " + batch + "\n  handlers:\n    - {name: restart, systemd: {name: theirs, state: restarted}}\n",
		})
		cmd, _, _ := p.command(append([]string{"apply"}, args...)...)
		cmd.Path, cmd.Stdout, cmd.Stderr = binary, nil, nil
		spent := p.timed(cmd)
		p.onAll(fmt.Sprintf("grep -qx v%d /srv/ours/running", version))
		return spent
	}
	roll()
	p.onAll("cp -p /srv/ours/* /srv/theirs; systemctl start theirs") // a first run of Ansible would take minutes
	for b.Loop() {
		ours := roll("--batch-size", batch)
		b.Logf("%d hosts, %d steps, batches of %s: %.1f s", hosts, len(steps), batch, ours)
		if playbook != "" {
			theirs := p.theirs(playbook, true)
			p.onAll(fmt.Sprintf("grep -qx v%d /srv/theirs/running", version))
			b.Logf("Ansible: %.1f s", theirs)
			b.ReportMetric(theirs/ours, "ansible/rolling")
		}
	}
}
