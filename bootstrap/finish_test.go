package bootstrap

import (
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func TestAnApplyPrintsNoSensitiveOutput(t *testing.T) {
	got, err := outputs(gjson.Parse(`{
		"key": {"value": "hunter2", "type": "string", "sensitive": true},
		"port": {"value": 80, "type": "number"}}`), false)
	if err != nil {
		t.Fatal(err)
	}
	const want = `{"key":{"sensitive":true,"type":"string"},"port":{"sensitive":false,"type":"number","value":80}}`
	if compact := gjson.GetBytes(got, "@this|@ugly").Raw; compact != want {
		t.Errorf("got %s\nwant %s", compact, want)
	}
}

func TestApplyWithShowSensitive(t *testing.T) {
	r := newRig(t, 1)
	r.circuits(t, "output \"token\" {\n  value     = \"hunter2\"\n  sensitive = true\n}\n")
	for _, flags := range [][]string{nil, {"-show-sensitive"}} {
		if out := r.want(0, "apply", flags...); strings.Contains(out.stdout, "hunter2") != (flags != nil) {
			t.Errorf("apply %v printed %s", flags, out.stdout)
		}
	}
}

// Somebody else has locked the backend, and the operator does not want to wait.
func TestSlowAnInterruptWhileAnotherHoldsTheLock(t *testing.T) {
	r := newRig(t, 1)
	r.wantCode(t, 0, "apply")
	c := r.client()
	info := client.NewLockInfo("apply", "")
	if err := c.Lock(t.Context(), info); err != nil {
		t.Fatal(err)
	}
	r.change()
	// The interrupt comes when OpenTofu asks for the lock again.
	r.host.Fault(foreigntest.Lock, foreigntest.Fault{}, foreigntest.Fault{After: func() { r.interrupt() }})
	out := r.run("apply", "-lock-timeout=24h")
	if out.code != tfhosts.ExitLocked || !strings.Contains(out.err.Error(), info.ID) || !strings.Contains(out.err.Error(), "interrupted") {
		t.Errorf("code %d (%v), want 4 with the holder and the interrupt", out.code, out.err)
	}
}
