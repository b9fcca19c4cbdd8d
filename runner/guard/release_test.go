package guard

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/testbed/formats"
)

// The record is from the middle of a trial. If its activation dies, the script of a later deployer must roll it back.
func TestReadsFirstRelease(t *testing.T) {
	t.Parallel()
	s := newStand(t)
	record := formats.Read(t, "activation-record")
	for version, name := range map[string]string{"1": "ran", "2": "new"} {
		record = regexp.MustCompile(`/nix/store/\w+-nixos-system-app1-`+version+`\.\d+`).ReplaceAllLiteralString(record, s.store(name))
	}
	s.write("run/tf-hosts-run.r/record", record)
	s.write("nix/var/tf-hosts-run.r", record)
	s.must(os.Remove(s.root + "/run/current-system"))
	s.must(os.Symlink(s.store("new"), s.root+"/run/current-system"))
	s.link("nix/var/nix/profiles/system-2-link", s.store("ran"))
	s.link("nix/var/nix/profiles/system", "system-2-link")
	s.must(s.command("settle").Run())
	if result := s.outcome().Result; result != "rolled_back" || !strings.HasPrefix(s.has(), "ran ") {
		t.Errorf("%s, and the host has %s:\n%s", result, s.has(), s.read("log"))
	}
}
