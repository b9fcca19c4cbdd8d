package tfhosts

import "testing"

func TestNear(t *testing.T) {
	known := []string{"db1", "host", "host_key", "key_file", "setup", "web1"}
	for word, want := range map[string]string{
		"hostkey": "host_key", "host-key": "host_key", "hosts": "host", "keyfile": "key_file", "set": "setup", "frobnicate": "",
		"wbe1": "web1", "ewb1": "web1",
	} {
		if got := Near(word, known); got != want {
			t.Errorf("Near(%q) = %q, want %q", word, got, want)
		}
	}
}
