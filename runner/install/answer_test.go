package install

import (
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

const (
	someSystem  = "/nix/store/00000000000000000000000000000000-system"
	honestFacts = "boot 1-2-3\nage 7\nkind installer\nmounted yes\nlayout abc\nfinished " + someSystem + "\nend yes\n"
	honestDisks = "disk sda 8192 other\ncontent sda /dev/sda: LABEL=\"a\" UUID=\"1\" TYPE=\"ext4\"\nroot sda\nerasing sda\ndevice 0 sda\nend yes\n"
)

func TestParseFacts(t *testing.T) {
	want := Facts{Kind: Installer, BootID: "1-2-3", Age: 7 * time.Second, Mounted: true, Layout: "abc", Finished: someSystem}
	if got, err := parseFacts([]byte(honestFacts)); got != want || err != nil {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for _, age := range []string{"-5", "9223372037", "1e3", ""} {
		if got, err := parseFacts([]byte("boot 1\nage " + age + "\nend yes\n")); got.Age != UnknownAge || err != nil {
			t.Errorf("the age %q has become %s, %v", age, got.Age, err)
		}
	}
}

func TestInvalidAnswersAreRefused(t *testing.T) {
	with := func(answer, line string) []byte {
		return []byte(strings.Replace(answer, "end yes", line+"\nend yes", 1))
	}
	for _, line := range []string{
		"finished --kexec", "finished /etc/passwd", "finished .#other", "finished " + someSystem + "/bin", "finished " + someSystem + " --debug",
		"layout -x", "boot \x1b[2J", "boot " + strings.Repeat("1", 300), "kind debian", "other", strings.Repeat("below yes\n", 1<<17) + "below yes",
	} {
		if f, err := parseFacts(with(honestFacts, line)); err == nil {
			t.Errorf("%.60q has become %+v", line, f)
		}
	}
	for _, line := range []string{
		"disk ../x 1 zeros", "disk -x 1 zeros", "disk sdb -1 zeros", "disk sdb 99999999999999999999 zeros", "device 1 sda", "device -1 sda",
		"root $(x)", "other", strings.Repeat("disk sdb 1 zeros\n", mostDisks) + "root sda",
	} {
		if disks, err := parseDisks(with(honestDisks, line), []string{"/dev/sda"}, false); err == nil {
			t.Errorf("%.60q has become %d disks", line, len(disks.All))
		}
	}
	for n := range len(honestDisks) {
		if _, err := parseDisks([]byte(honestDisks[:n]), []string{"/dev/sda"}, false); err == nil {
			t.Errorf("%q counts as complete", honestDisks[:n])
		}
	}
}

func FuzzAnswers(f *testing.F) {
	f.Add(honestFacts)
	f.Add(honestDisks)
	f.Add("disk sda 1 zeros\ncontent sda LABEL=\"\x1b[2J\u202e" + strings.Repeat("x", 9000) + "\" TYPE=\"ext4\"\ncontent sda1 TYPE=\"\x1b\"\nend yes\n")
	f.Fuzz(func(t *testing.T, answer string) {
		wantPlain := func(text string) {
			if len(text) > 16<<10 || tfhosts.Printable(text) != text || strings.Contains(text, "\n") || strings.HasPrefix(text, "-") {
				t.Errorf("the answer has become %q", text)
			}
		}
		facts, err := parseFacts([]byte(answer))
		if err != nil {
			wantPlain(err.Error())
		}
		for _, text := range []string{facts.Kind, facts.BootID, facts.Layout, facts.Finished} {
			wantPlain(text)
		}
		if facts.Finished != "" && !nix.IsStorePath(facts.Finished) || facts.Age < UnknownAge {
			t.Errorf("got %+v", facts)
		}

		disks, err := parseDisks([]byte(answer), []string{"/dev/sda"}, false)
		if err != nil {
			wantPlain(err.Error())
		}
		for _, mark := range disks.RootMarks() {
			wantPlain(strings.Join(mark.UUIDs, " "))
		}
		for _, d := range disks.All {
			wantPlain(d.String())
			if len(d.contents) == 0 && !d.erasing && !d.HasData() {
				t.Errorf("%s counts as empty, but nothing is known about it", d)
			}
		}
	})
}
