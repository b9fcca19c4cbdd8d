package tfhosts

import "testing"

func TestIsQuestion(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]bool{
		"Password: ":                      true,
		"Enter PIN:\n":                    true,
		"Continue (yes/no)? ":             true,
		"> ":                              true,
		"Press Enter to log in...":        true,
		"Connecting... ":                  false,
		"Confirm user presence for key\n": false,
		"\n":                              false,
	} {
		if got := IsQuestion(text); got != want {
			t.Errorf("%q: %v, want %v", text, got, want)
		}
	}
}
