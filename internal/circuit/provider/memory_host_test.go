package provider

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// asServer marks the process that serves the provider in BenchmarkThreeThousandInstances. It is a separate process, so that its
// peak is that of the provider.
const asServer = "TF_HOSTS_TEST_AS_SERVER"

// The process that serves two plans of 3,100 steps on two hosts needs less than 150 MB.
func BenchmarkThreeThousandInstances(b *testing.B) {
	const steps, keys, limit = 31, 100, 150_000_000
	if os.Getenv(asServer) == "" {
		fleettest.Require(b)
		self, err := os.Executable()
		if err != nil {
			b.Fatal(err)
		}
		cmd := exec.Command(self, "-test.run=^$", "-test.bench=^BenchmarkThreeThousandInstances$", "-test.benchtime=1x", "-test.v", "-test.timeout=10m")
		cmd.Env = append(os.Environ(), asServer+"=1")
		out, err := cmd.CombinedOutput()
		if err != nil {
			b.Fatalf("%v\n%s", err, out)
		}
		b.Logf("%s", out)
		return
	}
	fleet := newFleet(b, "web1", "web2")
	d := newDeployer(b, fleet, RuntimeConfig{})
	d.write(manyFiles(1, 2, fleet.KeyFile()))
	d.apply()
	for _, h := range fleet.Hosts {
		on(b, h, fmt.Sprintf(`cd /srv/many; perl -MFile::Copy -e '
			my $first = glob "*";
			my $mode = (stat $first)[2] & 07777;
			for my $step (0 .. %d) { for my $key (0 .. %d) {
				my $file = "$step-$key";
				$file eq $first or copy($first, $file) && chmod($mode, $file) or die "$file: $!";
			} }'`, steps-1, keys-1))
		on(b, h, manyReceipts(b, steps, keys))
	}
	// Make the state of all instances from the state of two.
	d.editState(func(text string) string { return multiplied(b, text, steps, keys) })
	d.write(manyFiles(steps, keys, fleet.KeyFile()))
	d.expectState()
	// Reset the peak, so that it does not contain the test itself.
	if err := os.WriteFile("/proc/self/clear_refs", []byte("5"), 0); err != nil {
		b.Fatal(err)
	}
	before, trips := peak(b), d.hosts.Conns.Trips()
	for range 2 {
		d.plan(false)
	}
	got := peak(b)
	b.Logf("%d MB before, %d MB at the peak", before/1e6, got/1e6)
	if got >= limit {
		b.Errorf("the peak is %d MB, want less than %d", got/1e6, limit/1_000_000)
	}
	if n := d.hosts.Conns.Trips() - trips; n != 4 {
		b.Errorf("two plans took %d round trips to two hosts, want 4", n)
	}
}

// manyFiles returns steps with an instance for every key, alternating between two hosts.
func manyFiles(steps, keys int, keyFile string) string {
	var text strings.Builder
	fmt.Fprintf(&text, "locals {\n  hosts = { for i in range(%d) : tostring(i) => i %% 2 == 0 ? \"{addr:web1}\" : \"{addr:web2}\" }\n}\n", keys)
	for i := range steps {
		fmt.Fprintf(&text, `
resource "conn3x_file" "many__%d" {
  for_each       = local.hosts
  path           = "/srv/many/%[1]d-${each.key}"
  content        = "one of many\n"
  directory_mode = "0755"
  ssh {
    host             = each.value
    user             = "deploy"
    become           = true
    private_key_file = %[2]q
  }
}
`, i, keyFile)
	}
	return text.String()
}

// manyReceipts returns a script that copies the only receipt of a host for all steps of manyFiles.
func manyReceipts(t testing.TB, count, keys int) string {
	t.Helper()
	file, err := steps.Lookup("file")
	if err != nil {
		t.Fatal(err)
	}
	var script strings.Builder
	script.WriteString("cd /var/lib/tf-hosts/receipts; first=$(head -n 3 ./*)\n")
	for i := range count * keys {
		path := fmt.Sprintf("/srv/many/%d-%d", i/keys, i%keys)
		scope := file.New(steps.Values{"path": path, "content": "one of many\n"}).Fingerprint()
		fmt.Fprintf(&script, "printf '%%s\\n' \"$first\" %s forget >%.16x\n", scope, sha256.Sum256([]byte("file\x00"+path)))
	}
	return script.String()
}

// multiplied turns the instances "0" and "1" of the first step into those of all steps.
func multiplied(t testing.TB, text string, steps, keys int) string {
	t.Helper()
	var state map[string]any
	if err := json.Unmarshal([]byte(text), &state); err != nil {
		t.Fatal(err)
	}
	first := state["resources"].([]any)[0].(map[string]any)
	var two [2]string
	for _, instance := range first["instances"].([]any) {
		text, err := json.Marshal(instance)
		if err != nil {
			t.Fatal(err)
		}
		key := instance.(map[string]any)["index_key"].(string)
		i, err := strconv.Atoi(key)
		if err != nil {
			t.Fatal(err)
		}
		two[i] = strings.NewReplacer("/srv/many/0-"+key, "/srv/many/STEP-KEY", `"index_key":"`+key+`"`, `"index_key":"KEY"`).Replace(string(text))
	}
	var resources []any
	for i := range steps {
		var instances []json.RawMessage
		for k := range keys {
			instances = append(instances, json.RawMessage(strings.NewReplacer("STEP", strconv.Itoa(i), "KEY", strconv.Itoa(k)).Replace(two[k%2])))
		}
		step := map[string]any{"name": fmt.Sprintf("many__%d", i), "instances": instances}
		for k, v := range first {
			if step[k] == nil {
				step[k] = v
			}
		}
		resources = append(resources, step)
	}
	state["resources"] = resources
	out, err := json.Marshal(state)
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

// peak returns the peak memory of this process in bytes.
func peak(t testing.TB) int {
	t.Helper()
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	_, line, _ := strings.Cut(string(status), "VmHWM:")
	var kib int
	if _, err := fmt.Sscan(line, &kib); err != nil {
		t.Fatal(err)
	}
	return kib * 1024
}
