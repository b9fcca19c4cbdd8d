package bootstrap

import (
	"errors"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/backend/client"
	"fediversity.eu/tf-hosts/backend/foreigntest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

func TestEveryFailureOfAnApplyIsReported(t *testing.T) {
	ended := tfhosts.WithExit(tfhosts.ExitFailed, "", &tofu.ExitError{Command: "apply", Code: 1})
	other := errors.New("closing the socket")
	for _, row := range []struct {
		name    string
		failure error
		failed  int
		code    int
	}{
		{"a node failed, and so did OpenTofu", ended, 1, tfhosts.ExitNodesFailed},
		{"the socket of the deploys did not close, too", errors.Join(other, ended), 1, tfhosts.ExitFailed},
		{"OpenTofu failed without a node", ended, 0, tfhosts.ExitFailed},
		{"nothing failed", nil, 0, tfhosts.ExitOK},
	} {
		err := deployError(row.failure, row.failed, 1, 0, false)
		if code := tfhosts.ExitCodeOf(err); code != row.code {
			t.Errorf("%s: code %d, want %d", row.name, code, row.code)
		}
		for _, cause := range tfhosts.Joined(row.failure) {
			if !errors.Is(err, cause) {
				t.Errorf("%s: %v is not in the error", row.name, cause)
			}
		}
	}
}

func TestDoneCountsSteps(t *testing.T) {
	done := applied{Planned: tofu.Planned{Others: []tofu.Change{
		{Resource: "conn3x_file.web__a", Action: "create"},
		{Resource: "conn3x_file.web__b", Action: "update"},
		{Resource: "conn3x_file.web__c"},
		{Resource: "conn3x_file.web__skipped", Action: "create", After: map[string]any{"skipped": true}},
		{Resource: "conn3x_file.web__d", Action: "delete"},
		{Resource: "terraform_data.x", Action: "create"},
	}}}
	if got, want := done.summary(), "Done: 2 steps applied; 1 step removed; other resources: 1 created"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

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
func TestAnInterruptWhileAnotherHoldsTheLock(t *testing.T) {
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
