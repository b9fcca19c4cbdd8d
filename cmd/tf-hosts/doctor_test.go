package main

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fediversity.eu/tf-hosts/internal/cli/doctor"
)

func TestPersonSeesOnlyProblems(t *testing.T) {
	var b strings.Builder
	err := printProblems(&b, 40, []doctor.Result{
		{Check: "nix", Level: doctor.OK, Message: "version 2.31"},
		{Check: "node web1 ssh", Level: doctor.Fail, Message: "the host does not answer on port 22", Hint: "see why: ssh -v root@web1.example.org true"},
		{Check: "tofu", Level: doctor.OK, Message: "version 1.12"},
	})
	if err != nil {
		t.Fatal(err)
	}
	want := "fail  node web1 ssh: the host does not\n  answer on port 22\n  hint: see why: ssh -v root@web1.example.org true\n2 checks passed\n"
	if diff := cmp.Diff(want, b.String()); diff != "" {
		t.Errorf("stdout (-want +got):\n%s", diff)
	}
}
