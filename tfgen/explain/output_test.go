package explain

import (
	"bytes"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/tfgen"
)

func TestOutput(t *testing.T) {
	const source = `circuit "web" {
  hosts = { web1 = "192.0.2.1" }
  step "config" {
    file {
      path    = "/a"
      content = local.nothing
    }
  }
}
`
	program, err := language.Parse([]language.Source{{Name: "web.circuit.hcl", Text: []byte(source)}}, language.Modules{
		Steps: []language.Module{{Name: "file", Resource: "conn3x_file", Arguments: []language.ModuleArgument{{Name: "path"}, {Name: "content"}}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	generated, err := tfgen.Circuits(program, tfgen.CircuitOptions{Source: "registry.opentofu.org/fediversity/conn3x"})
	if err != nil {
		t.Fatal(err)
	}
	line := 0
	for i, text := range strings.Split(string(generated[0].Text), "\n") {
		if strings.Contains(text, "local.nothing") {
			line = i + 1
		}
	}
	number := func(s string) string { return strings.ReplaceAll(s, "LINE", strconv.Itoa(line)) }
	var out bytes.Buffer
	w := Output(&out, program, generated, func(s string) string { return strings.ReplaceAll(s, "circuits/circuits/", "") })
	const output = `│   on web.circuit.tf line LINE, in resource "conn3x_file" "web__config":
│   LINE:   content = local.nothing
│ 
│ Use of local.conn3x_web__host[each.key] at web.circuit.tf:LINE,20
│   on circuits/circuits/plain/main.tf line 3, in output "a":
│   3:   value = file("circuits/circuits/")
│ no file exists at "circuits/circuits/motd"
no newline`
	if _, err := w.Write([]byte(number(output))); err != nil {
		t.Fatal(err)
	}
	if err := w.Flush(); err != nil {
		t.Fatal(err)
	}
	const want = `│   on web.circuit.hcl line 6:
│   6:       content = local.nothing
│ 
│ Use of host at web.circuit.hcl:6
│   on plain/main.tf line 3, in output "a":
│   3:   value = file("circuits/circuits/")
│ no file exists at "motd"
no newline`
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}

	out.Reset()
	w = Output(&out, nil, nil, nil)
	_, _ = w.Write([]byte(output)) // it never fails
	if err := w.Flush(); err != nil || out.String() != output {
		t.Errorf("without circuits, the output became %q, %v", out.String(), err)
	}
}

func TestOutputHasNoAdviceToSkipTheLock(t *testing.T) {
	const (
		start  = "╷\n│ Error: Error acquiring the state lock\n│ \n│ Error message: Unexpected HTTP response code 424\n│ \n"
		advice = "\x1b[31m│\x1b[0m \x1b[0mOpenTofu acquires a state lock to protect the state from being written\n" +
			"│ by multiple users at the same time. Please resolve the issue above and try\n" +
			"│ again. For most commands, you can disable locking with the \"-lock=false\"\n│ flag, but this is not recommended.\n"
		end = "╵\nmore\n"
	)
	plain := strings.NewReplacer("╷\n", "", "│ ", "", "\x1b[31m│\x1b[0m \x1b[0m", "").Replace
	message := func(text string) string { return text }
	for name, row := range map[string]struct {
		paths    func(string) string
		in, want string
	}{
		"with colours":    {message, start + advice + end, start + end},
		"without colours": {message, plain(start + advice), plain(start)},
		"in a value":      {nil, plain(advice), plain(advice)},
	} {
		var got bytes.Buffer
		if _, err := Output(&got, nil, nil, row.paths).Write([]byte(row.in)); err != nil || got.String() != row.want {
			t.Errorf("%s: Output() = %q, %v, want %q", name, &got, err, row.want)
		}
	}
}
