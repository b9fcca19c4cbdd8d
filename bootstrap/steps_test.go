package bootstrap

import (
	"testing"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// TestRefreshesAll: tf-hosts connects in advance only to hosts that tofu is going to read.
func TestRefreshesAll(t *testing.T) {
	for name, tt := range map[string]struct {
		verb  string
		args  []string
		waves [][]string
		want  bool
	}{
		"plan":               {verb: "plan", want: true},
		"apply":              {verb: "apply", args: []string{"-refresh=true"}, want: true},
		"without a refresh":  {verb: "plan", args: []string{"-refresh=false"}},
		"with two dashes":    {verb: "plan", args: []string{"--refresh=0"}},
		"in waves":           {verb: "apply", waves: make([][]string, 2)},
		"of a target":        {verb: "apply", args: []string{"-target", "conn3x_file.motd"}},
		"of a selection":     {verb: "plan", args: []string{`-target=terraform_data.nixos["prod.app1"]`}},
		"of a saved plan":    {verb: "apply", args: []string{"plan.bin"}},
		"import of one step": {verb: "import", args: []string{"conn3x_file.motd", "web1/etc/motd"}},
	} {
		t.Run(name, func(t *testing.T) {
			verb, ok := tfhosts.LookupVerb(tt.verb)
			if !ok {
				t.Fatal(tt.verb)
			}
			args, err := parseArguments(verb, tt.args, t.TempDir(), 10)
			if err != nil {
				t.Fatal(err)
			}
			args.waves = tt.waves
			if got := args.refreshesAll(verb); got != tt.want {
				t.Errorf("got %t, want %t", got, tt.want)
			}
		})
	}
}
