package steps

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestHostFacts(t *testing.T) {
	for out, want := range map[string]string{
		"debian\n\n12\nx86_64\n2\n2000\n192.0.2.1\n":                             "debian debian 12",
		"ubuntu\ndebian\n24.04\naarch64\n2\n2000\n\n":                            "debian ubuntu 24.04",
		"rocky\nrhel centos fedora\n10.0\nx86_64\n2\n2000\n\n":                   "redhat rocky 10.0",
		"linuxmint\nubuntu debian\n22\nx86_64\n2\n2000\n\n":                      "debian linuxmint 22",
		"alpine\n\n3.20\nx86_64\n2\n2000\n\n":                                    "alpine alpine 3.20",
		"\n\n\nx86_64\n2\n2000\n\n":                                              "linux linux ",
		"debian\n\n12\nx86_64\nmany\n2000\n192.0.2.1\n":                          "error",
		"debian\n\n12\nx86_64\n":                                                 "error",
		"debian\n\n12\nx86_64\n99999999999999999999999999999999999999\n2000\n\n": "error",
	} {
		facts, err := parseFacts(out)
		got := strings.Join([]string{facts.Text("os_family"), facts.Text("os_id"), facts.Text("os_version")}, " ")
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("facts of %q = %q, want %q", out, got, want)
		}
	}
}

func TestFactsOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("ip route replace 1.1.1.1 dev eth0") // the hosts of the tests have no default route
		defer b.shell("ip route del 1.1.1.1")
		r, err := b.Read(t.Context(), &Step{Type: HostFacts()})
		if err != nil {
			t.Fatal(err)
		}
		want := strings.Fields(b.shell(`. /etc/os-release; echo "$ID $VERSION_ID $(uname -m) $(grep -c ^processor /proc/cpuinfo)"`))
		if v := r.Values; v["os_id"] != want[0] || v["os_version"] != want[1] || v["arch"] != want[2] || v["os_family"] != want[0] || v["cpus"].(int64) < 1 || v["memory_mb"].(int64) < 100 || v["ipv4"] != b.real.Addr() {
			t.Errorf("facts = %v, want %v", v, want)
		}
	})
}

func dataType(name string) *Type {
	for _, t := range DataTypes() {
		if t.Name == name {
			return t
		}
	}
	panic(name)
}

func TestDataOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.shell("mkdir -p /srv/data; cd /srv/data; printf 'a\\nb' >text; chmod 640 text; ln -sf text link; head -c 70000 /dev/zero | tr '\\0' x >long; printf '\\377' >bytes; : >empty")
		read := func(kind string, args Values) (Reading, error) {
			return b.Read(t.Context(), &Step{Type: dataType(kind), Args: args})
		}
		r, err := read("command", Values{"command": `pwd; printf '\377'; echo "it's wrong" >&2; cat; exit 3`})
		if v := r.Values; err != nil || v["exit_code"] != int64(3) || v["stdout"] != "/\n\uFFFD" || v["stderr"] != "it's wrong\n" {
			t.Errorf("command = %q, %v", r.Values, err)
		}
		if r, err = read("command", Values{"command": "cat /srv/data/long"}); err != nil || len(r.Values.Text("stdout")) != 1<<16 {
			t.Errorf("a long output: %d bytes, %v", len(r.Values.Text("stdout")), err)
		}

		for path, want := range map[string]any{
			"/srv/data/text": "a\nb", "/srv/data/link": "a\nb", "/srv/data/empty": "", "/srv/data/bytes": nil,
			"/srv/data/none": nil, "/srv/none/none": nil,
		} {
			r, err := read("file", Values{"path": path})
			if exists := !strings.HasSuffix(path, "none"); err != nil || r.Err != nil || r.Values["exists"] != exists || r.Values["content"] != want {
				t.Errorf("%s = %q, %v %v", path, r.Values, err, r.Err)
			}
		}
		r, err = read("file", Values{"path": "/srv/data/text"})
		if sum := strings.Fields(b.shell("sha256sum /srv/data/text"))[0]; err != nil || r.Values["sha256"] != sum || r.Values["mode"] != "0640" || r.Values["owner"] != "root" || r.Values["size"] != int64(3) {
			t.Errorf("the facts of a file = %q, %v", r.Values, err)
		}
		for path, says := range map[string]string{"/srv/data/long": "max_size is 1000", "/srv/data": "not a regular file"} {
			if r, err := read("file", Values{"path": path, "max_size": int64(1000)}); err != nil || r.Err == nil || !strings.Contains(r.Err.Error(), says) {
				t.Errorf("%s: %v %v, want an error that says %q", path, err, r.Err, says)
			}
		}
	})
}

// The output of a host has a limit. A large file must not need much more than its size.
func TestFileDataIsSentAsItIs(t *testing.T) {
	path, text := filepath.Join(t.TempDir(), "large"), strings.Repeat("\x00a\n\n", 1<<18)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	b, all := newBatch(), []*Step{{Type: fileData(), Args: Values{"path": path}}}
	queries := b.addQueries(all)
	answers, res, err := b.run(t.Context(), NewHost(Config{}), script{limit: readLimit})
	if err != nil {
		t.Fatal(err)
	}
	readings, err := readAnswers(queries, answers, all)
	if err != nil || readings[0].Values["content"] != text || len(res.Stdout) > len(text)+1000 {
		t.Errorf("%v; %d bytes for a file of %d", err, len(res.Stdout), len(text))
	}
}
