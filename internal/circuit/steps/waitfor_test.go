package steps

import "testing"

func TestWaitForRefusesArguments(t *testing.T) {
	typ, err := Lookup("wait_for")
	if err != nil {
		t.Fatal(err)
	}
	const url = "http://127.0.0.1/health"
	for _, row := range []struct {
		args  Values
		wrong string // the argument in the error
	}{
		{Values{"url": url, "status_codes": []int64{200, 503}, "body_contains": "ok", "skip_tls_verify": true}, "-"},
		{Values{}, ""},
		{Values{"url": url, "port": int64(80)}, ""},
		{Values{"url": url, "port": Unknown{}}, "-"}, // it can become null
		{Values{"url": "ftp://127.0.0.1/"}, "url"},
		{Values{"url": "http://ada:pw@127.0.0.1/"}, "url"},
		{Values{"url": url, "status_codes": []int64{}}, "status_codes"},
		{Values{"url": url, "status_codes": []int64{20}}, "status_codes"},
		{Values{"url": url, "body_contains": "a\nb"}, "body_contains"},
		{Values{"path": "/a", "contains": "ready\n"}, "contains"}, // grep would also look for the empty line, and find it anywhere
		{Values{"port": int64(80), "state": "absent"}, "state"},
		{Values{"path": "/a", "state": "absent"}, "-"},
		{Values{"port": int64(80), "status_codes": []int64{200}}, "status_codes"},
		{Values{"path": "/a", "body_contains": "a"}, "body_contains"},
		{Values{"port": int64(80), "skip_tls_verify": true}, "skip_tls_verify"},
	} {
		wrong := "-"
		if errs := typ.Check(row.args); len(errs) > 0 {
			wrong = errs[0].Attribute
		}
		if wrong != row.wrong {
			t.Errorf("%v: the error is about %q, want %q", row.args, wrong, row.wrong)
		}
	}
}
