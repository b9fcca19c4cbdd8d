package main

import (
	"bytes"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// The systems of these benchmarks have the programs of Debian, in the two revisions that its main and security archives have. Twenty hosts get
// only the first ones, because the peer would need ten minutes for all.
var (
	fewPackages = []string{"libc6", "libssl3", "openssl", "openssh-server"}
	allPackages = append(slices.Clone(fewPackages), "locales", "python3.11-minimal", "libpython3.11-stdlib", "libpython3.11", "postgresql-15",
		"postgresql-client-15", "perl-base", "perl-modules-5.36", "systemd", "udev", "nginx", "openssh-client", "bind9-libs", "sudo", "redis-tools")
)

const pathsOfASystem = 600

// listeningService restarts with each system. withoutRestart is the edit after which tf-hosts does not watch it.
const (
	listeningService = "[Service]\nRestart=always\nEnvironment=SYSTEM=@toplevel@\nExecStart=systemd-socket-activate --listen=127.0.0.1:8099 true\n"
	withoutRestart   = "Restart=no\n"
)

// BenchmarkLinks deploys systems of 600 paths over one uplink of 20 Mbit/s with a round trip of 50 ms, first with the peer and then with
// tf-hosts and its default settings. The peer is "nix copy" with the compression and the ControlMaster of OpenSSH, followed by the switch. The metrics are the ratios
// of tf-hosts to the peer; tools/docs draws the lines of the log.
func BenchmarkLinks(b *testing.B) {
	b.Run("one host", func(b *testing.B) {
		l := newLinks(b, 1, allPackages, 25*time.Millisecond)
		old := l.runs
		l.limit()
		unwatched := l.compare("no Restart=", l.build("old", 1, withoutRestart))
		watched := l.compare("small edit", l.build("old", 1, "# edited\n"))
		b.ReportMetric(watched.seconds-unwatched.seconds, "watch-s")
		l.compare("update", l.build("new", 2, ""))
		l.compare("mass rebuild", l.build("new", 3, ""))
		l.deleteHere(l.runs)
		l.compare("fresh runner", old)
	})
	b.Run("twenty hosts", func(b *testing.B) {
		l := newLinks(b, 20, fewPackages, 25*time.Millisecond)
		l.limit()
		l.compare("small edit", l.build("old", 1, "# edited\n"))
		l.compare("update", l.build("new", 2, ""))
		l.compare("mass rebuild", l.build("new", 3, ""))
		var starts []time.Time
		for _, v := range l.record().Nodes {
			starts = append(starts, v.Started)
		}
		b.ReportMetric(slices.MaxFunc(starts, time.Time.Compare).Sub(slices.MinFunc(starts, time.Time.Compare)).Seconds(), "last-start-s")
	})
	b.Run("no limits", func(b *testing.B) { // here, the peer does not compress
		l := newLinks(b, 1, allPackages, 0)
		l.compare("update", l.build("new", 2, ""))
		l.compare("mass rebuild", l.build("new", 3, ""))
	})
}

// links is a fleet whose hosts all run the same system.
type links struct {
	*peers
	b *testing.B
	// unpacked has the packages, in the directories "old" and "new".
	unpacked string
	packages []string
	runs     *fleettest.Closure
	isSlow   bool
}

func newLinks(b *testing.B, hosts int, packages []string, delay time.Duration) *links {
	b.Helper()
	l := &links{peers: newPeersOn(b, slices.Repeat([]fleettest.HostConfig{{Delay: delay, NoPenalties: true}}, hosts)), b: b, packages: packages}
	l.unpacked = unpackRevisions(b)
	l.runs = l.build("old", 1, "")
	l.ours(l.runs)
	return l
}

// unpackRevisions downloads the two newest revisions of each package, once, and returns their directory.
func unpackRevisions(b *testing.B) string {
	b.Helper()
	cache, err := fleettest.CacheDir()
	if err != nil {
		b.Fatal(err)
	}
	const script = `
		[ ! -e "$0" ] || exit 0
		rm -rf "$0.part" && mkdir -p "$0.part/old" "$0.part/new" && cd "$0.part"
		for package; do
			set -- $(apt-cache madison "$package" | cut -d '|' -f 2 | uniq)
			[ $# -ge 2 ] || { echo "apt knows no two revisions of $package; this needs Debian 12 with its security archive"; exit 1; }
			for revision in new old; do
				apt-get -qq download "$package=$1" && dpkg-deb --extract ./*.deb "$revision/$package"
				rm -rf ./*.deb "$revision/$package/usr/share/doc" "$revision/$package/usr/share/man"
				shift
			done
		done
		mv "$0.part" "$0"`
	dir := filepath.Join(cache, "revisions")
	if out, err := exec.Command("sh", append([]string{"-ec", script, dir}, allPackages...)...).CombinedOutput(); err != nil {
		b.Fatalf("%v\n%s", err, out)
	}
	return dir
}

// build builds a system with a revision of the packages, and small paths with their Perl modules. Each build of the packages has its own
// store hashes and build IDs in their files. edit is added to its service.
func (l *links) build(revision string, build int, edit string) *fleettest.Closure {
	l.b.Helper()
	dir := filepath.Join(l.dir, fmt.Sprint("build", build))
	trees := map[string]string{}
	_, isMissing := os.Stat(dir)
	add := func(name, from, pattern string) {
		trees[name] = filepath.Join(dir, name)
		if isMissing != nil {
			l.copyBuilt(from, pattern, trees[name], build)
		}
	}
	for _, name := range l.packages {
		add(name+"-"+map[string]string{"old": "1", "new": "2"}[revision], filepath.Join(l.unpacked, revision, name), "")
	}
	modules, _ := filepath.Glob(filepath.Join(l.unpacked, "old/perl-modules-5.36/usr/share/perl/5.36.0/*/*")) // the pattern is valid
	deeper, _ := filepath.Glob(filepath.Join(l.unpacked, "old/perl-modules-5.36/usr/share/perl/5.36.0/*/*/*"))
	for i, file := range slices.Concat(modules, deeper) {
		if info, err := os.Lstat(file); err == nil && info.Mode().IsRegular() && len(trees) < pathsOfASystem-2 {
			add(fmt.Sprint("module-n", i), filepath.Dir(file), filepath.Base(file))
		}
	}
	c, err := fleettest.NewClosure(l.b.TempDir(), fleettest.ClosureSpec{
		Name: "links", Marker: fmt.Sprint(revision, build), Trees: trees,
		Units: map[string]string{"web.service": listeningService + edit},
	})
	if err == nil {
		err = c.Build(l.b.Context())
	}
	if err != nil {
		l.b.Fatal(err)
	}
	return c
}

var (
	prefixOfAPath = regexp.MustCompile(`/usr/(lib|share|bin|sbin|libexec)/`)
	nameOfLibrary = regexp.MustCompile("\x00(lib[\\w+-]+)\\.so")
)

// copyBuilt copies the files of a directory, or only one of them, as if Nix had built them: paths in them have a store hash, and programs have
// a build ID and a run path.
func (l *links) copyBuilt(from, only, to string, build int) {
	l.b.Helper()
	inStore := func(name string) string {
		sum := sha256.Sum256(fmt.Append(nil, build, name))
		return "/nix/store/" + base32.NewEncoding("0123456789abcdfghijklmnpqrsvwxyz").EncodeToString(sum[:20]) + "-" + name
	}
	own := inStore(filepath.Base(to))
	files := map[string][]byte{"nix-support/prefix": []byte(own)}
	err := fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || only != "" && name != only {
			return err
		}
		data, err := os.ReadFile(filepath.Join(from, name))
		data = prefixOfAPath.ReplaceAll(data, []byte(own+"/$1/"))
		if bytes.HasPrefix(data, []byte("\x7fELF")) && len(data) > 1000 {
			id := sha256.Sum256([]byte(own + name))
			added := id[:20]
			for _, library := range nameOfLibrary.FindAllSubmatch(data[:min(len(data), 300_000)], -1) {
				added = fmt.Append(added, inStore(string(library[1])), "/lib:")
			}
			data = slices.Insert(data, 700, added...)
		}
		files[name] = data
		return err
	})
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err == nil {
			err = os.MkdirAll(filepath.Dir(filepath.Join(to, name)), 0o700)
		}
		write(l.b, filepath.Join(to, name), files[name])
	}
	if err != nil {
		l.b.Fatal(err)
	}
}

func (l *links) limit() {
	l.b.Helper()
	if err := l.fleet.SetRate(l.b.Context(), 20e6); err != nil {
		l.b.Fatal(err)
	}
	l.isSlow = true
}

// deleteHere removes the packages of a system from this machine.
func (l *links) deleteHere(c *fleettest.Closure) {
	l.b.Helper()
	l.timed(exec.Command("sh", "-c", `nix-store --delete --ignore-liveness $(nix-store --query --referrers-closure $(cat "$1/payload"))`, "sh", c.Out))
}

// cost is what a deploy to all hosts has needed. copy and trips are those of the first host.
type cost struct{ seconds, copy, megabytes, trips float64 }

func (l *links) measure(c *fleettest.Closure, deploy func() (copySeconds float64)) cost {
	l.b.Helper()
	now := func() (counted cost) {
		sent, err := l.fleet.Sent()
		if err != nil {
			l.b.Fatal(err)
		}
		if counted.megabytes = float64(sent) / 1e6; l.isSlow {
			counted.trips = float64(l.fleet.Hosts[0].RoundTrips())
		}
		return counted
	}
	before, begin := now(), time.Now()
	copySeconds := deploy()
	seconds, after := time.Since(begin).Seconds(), now()
	l.onAll(`[ "$(readlink -f /run/current-system)" = ` + c.Out + " ]")
	return cost{seconds, copySeconds, after.megabytes - before.megabytes, after.trips - before.trips}
}

func (l *links) onAll(script string) {
	tfhosts.Each(len(l.names), 4, func(i int) {
		if _, err := l.fleet.Hosts[i].Shell(l.b.Context(), script); err != nil {
			l.b.Error(err)
		}
	})
}

func (l *links) ours(c *fleettest.Closure) cost {
	l.b.Helper()
	for i, name := range l.names {
		l.onHost(name, l.fleet.Hosts[i])
		l.nodes[name]["nixos_conf"] = c.Out
	}
	cmd, _, _ := l.command("apply")
	cmd.Path, cmd.Stdout, cmd.Stderr = l.binary, nil, nil
	return l.measure(c, func() float64 {
		l.timed(cmd)
		return l.record().Nodes[l.names[0]].Seconds["copy"]
	})
}

func (l *links) theirs(c *fleettest.Closure) cost {
	l.b.Helper()
	options := fmt.Sprintf("-F %s -o ControlPath=%s/%%h", l.sshConfig(), l.dir)
	if l.isSlow {
		options += " -o Compression=yes"
	}
	return l.measure(c, func() (copySeconds float64) {
		tfhosts.Each(len(l.names), len(l.names), func(i int) {
			run := func(script string) {
				cmd := exec.Command("sh", "-ec", script, "sh", "root@"+l.fleet.Hosts[i].Addr(), c.Out)
				cmd.Env = append(os.Environ(), "NIX_SSHOPTS="+options)
				if out, err := cmd.CombinedOutput(); err != nil {
					l.b.Errorf("%s: %v\n%s", script, err, out)
				}
			}
			run(`ssh $NIX_SSHOPTS -fNM "$1" >/dev/null 2>&1`)
			begin := time.Now()
			if run(`nix copy --no-check-sigs --to "ssh-ng://$1" "$2"`); i == 0 {
				copySeconds = time.Since(begin).Seconds()
			}
			run(`ssh $NIX_SSHOPTS "$1" "nix-env -p /nix/var/nix/profiles/system --set $2 && $2/bin/switch-to-configuration switch"; ssh $NIX_SSHOPTS -O exit "$1"`)
		})
		return copySeconds
	})
}

// compare has both tools bring the hosts from their system to another one. Before each, the hosts have nothing else.
func (l *links) compare(name string, next *fleettest.Closure) cost {
	l.b.Helper()
	const collect = "rm -rf /nix/var/nix/gcroots/tf-hosts/* && nix-collect-garbage --delete-old >/dev/null 2>&1"
	l.onAll(collect)
	peer := l.theirs(next)
	l.onAll(fmt.Sprintf("nix-env -p /nix/var/nix/profiles/system --set %s && %[1]s/bin/switch-to-configuration switch && %s", l.runs.Out, collect))
	own := l.ours(next)
	l.runs = next
	l.b.Logf("%s to %s | %.0f MB | peer %.1f s %.2f MB %.0f trips | tf-hosts %.1f s %.2f MB %.0f trips | copy %.1f s %.1f s", name, english.Plural(len(l.names), "host", ""),
		float64(l.record().Nodes[l.names[0]].BytesArrived)/1e6, peer.seconds, peer.megabytes, peer.trips, own.seconds, own.megabytes, own.trips, peer.copy, own.copy)
	unit := strings.ReplaceAll(name, " ", "-")
	l.b.ReportMetric(own.seconds/peer.seconds, unit+"-time")
	l.b.ReportMetric(own.megabytes/peer.megabytes, unit+"-bytes")
	return own
}
