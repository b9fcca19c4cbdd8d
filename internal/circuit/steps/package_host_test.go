package steps

import (
	"errors"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"
)

// aptRepository builds Debian packages on the host, and a repository.
const aptRepository = `
mkdir -p /srv/repo && cd /srv/repo
mk() { # NAME VERSION, more control lines on stdin
	rm -rf d && mkdir -p d/DEBIAN d/usr/share/$1
	{ printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: test <t@example.org>\nDescription: test\n' "$1" "$2"; cat; } >d/DEBIAN/control
	echo "$2" >d/usr/share/$1/version
}
build() { dpkg-deb --root-owner-group -b d . >/dev/null; }
for v in 1.0 2.0; do mk p-app $v </dev/null; build; done
mk p-epoch 1:1.8.0-10 </dev/null; build
echo 'Provides: p-virtual' | mk p-real 1; build
echo 'Recommends: p-epoch' | mk p-recommends 1; build
echo 'Depends: p-real' | mk p-needs 1; build
for v in 1 2; do
	mk p-conf $v </dev/null
	mkdir -p d/etc; echo "shipped $v" >d/etc/p-conf.conf; echo /etc/p-conf.conf >d/DEBIAN/conffiles
	build
done
mk p-post 1 </dev/null
printf '#!/bin/sh\necho rewritten >/srv/p-owned\n' >d/DEBIAN/postinst; chmod 755 d/DEBIAN/postinst
build
index() {
	for f in *.deb; do
		dpkg-deb -f "$f"
		printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "$f" "$(stat -c %s "$f")" "$(sha256sum "$f" | cut -d' ' -f1)"
	done >Packages
}
index
rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/repo ./' >/etc/apt/sources.list
`

// useApt makes aptRepository the only source of packages. Other tests that call it wait until this one has ended.
func (b *bed) useApt() {
	b.t.Helper()
	lock, _ := shared.apt.LoadOrStore(b.real.Name, new(sync.Mutex))
	lock.(*sync.Mutex).Lock()
	b.t.Cleanup(lock.(*sync.Mutex).Unlock)
	b.shell(aptRepository)
}

func TestSlowPackageOnEachHost(t *testing.T) {
	t.Parallel()
	onEachHost(t, func(t *testing.T, b *bed) {
		b.useApt()
		pkg := func(args Values) *Step { return newStep(t, "package", args) }

		// The package lists are updated if they do not have the package.
		r := twice(t, b.Host, pkg(Values{"name": "p-app", "version": "2.0"}))
		if r.Values["installed_version"] != "2.0" || r.Values["manager_used"] != "apt" {
			t.Errorf("reading = %v", r.Values)
		}
		// The mirror has replaced the version that the lists name.
		publish := func(version string) {
			b.shell(`mkdir -p /srv/moved/d/DEBIAN; cd /srv/moved; rm -f *.deb; v=` + version + `
printf 'Package: p-moved\nVersion: %s\nArchitecture: all\nMaintainer: a <a@example.org>\nDescription: a\n' $v | tee Packages >d/DEBIAN/control
dpkg-deb -b d $v.deb; printf 'Filename: ./%s.deb\nSize: %s\nSHA256: %.64s\n' $v $(wc -c <$v.deb) "$(sha256sum $v.deb)" >>Packages`)
		}
		publish("1.1")
		b.shell("touch -d yesterday /srv/moved/Packages; echo 'deb [trusted=yes] copy:/srv/moved ./' >>/etc/apt/sources.list; apt-get update")
		publish("1.2")
		fails(t, b.Host, pkg(Values{"name": "p-moved", "update_cache": "never"}), "1.1.deb")
		run(t, b.Host, pkg(Values{"name": "p-moved", "version": "1"}), Changed)
		// ansible 29451, 65325: an older version than the installed one, held or not.
		twice(t, b.Host, pkg(Values{"name": "p-app", "version": "1.0", "hold": true}))
		b.shell("apt-get -y -q upgrade >/dev/null")
		run(t, b.Host, pkg(Values{"name": "p-app", "version": "1.0", "hold": true}), Converged)
		if r := twice(t, b.Host, pkg(Values{"name": "p-app", "version": "2.0"})); r.Values["hold"] != true {
			t.Error("another version took the hold away, which is not declared")
		}
		twice(t, b.Host, pkg(Values{"name": "p-app", "version": "2.0", "hold": false}))
		fails(t, b.Host, pkg(Values{"name": "p-app", "version": "1.0", "allow_downgrade": false}), "allow-downgrades")
		fails(t, b.Host, pkg(Values{"name": "p.epoch"}), "not found") // as a regular expression, it has a match
		// salt 26340: an epoch.
		twice(t, b.Host, pkg(Values{"name": "p-epoch", "version": "1.8.0-10"}))
		run(t, b.Host, pkg(Values{"name": "p-epoch", "version": "1:1.8.0-10"}), Converged)
		run(t, b.Host, pkg(Values{"name": "p-epoch", "version": "1.8"}), Converged)
		twice(t, b.Host, pkg(Values{"name": "p-epoch", "state": "absent"}))
		// The beginning of a version, and the newest one.
		twice(t, b.Host, pkg(Values{"name": "p-epoch", "version": "1.8"}))
		if r := twice(t, b.Host, pkg(Values{"name": "p-app", "version": "1"})); r.Values["installed_version"] != "1.0" {
			t.Errorf("version 1 is %v", r.Values["installed_version"])
		}
		if r := twice(t, b.Host, pkg(Values{"name": "p-app", "state": "latest"})); r.Values["installed_version"] != "2.0" || r.Values["latest_version"] != "2.0" {
			t.Errorf("the latest version is %v", r.Values)
		}
		run(t, b.Host, pkg(Values{"name": "p-app", "state": "latest", "target_release": "a=now"}), Converged)
		twice(t, b.Host, pkg(Values{"name": "p-epoch", "state": "absent"}))
		run(t, b.Host, pkg(Values{"name": "p-none", "state": "absent"}), Converged)
		// A file on the host.
		file := Values{"name": "p-app", "source": "/srv/repo/p-app_1.0_all.deb", "source_sha256": strings.Repeat("0", 64)}
		fails(t, b.Host, pkg(file), "SHA-256")
		file["source_sha256"] = b.shell("sha256sum </srv/repo/p-app_1.0_all.deb | cut -d' ' -f1")
		if r := twice(t, b.Host, pkg(file)); r.Values["installed_version"] != "1.0" {
			t.Errorf("the file has version 1.0, and %v is installed", r.Values["installed_version"])
		}
		fails(t, b.Host, pkg(Values{"name": "p-real", "source": "/srv/repo/p-app_1.0_all.deb"}), "contains the package p-app")
		fails(t, b.Host, pkg(Values{"name": "p-real", "source": "/srv/repo/none.deb"}), "does not exist")
		run(t, b.Host, pkg(Values{"name": "p-app", "source": "/srv/repo/none.deb"}), Converged)
		twice(t, b.Host, pkg(Values{"name": "p-app", "version": "2.0"}))
		// A package is removed although its configuration files are left.
		twice(t, b.Host, pkg(Values{"name": "p-conf", "version": "1"}))
		twice(t, b.Host, pkg(Values{"name": "p-conf", "state": "absent"}))
		// ansible 2763, core 31: dpkg asks about a changed configuration file, and hangs.
		twice(t, b.Host, pkg(Values{"name": "p-conf", "version": "1"}))
		b.shell("echo mine >/etc/p-conf.conf")
		twice(t, b.Host, pkg(Values{"name": "p-conf", "version": "2"}))
		if got := b.shell("cat /etc/p-conf.conf"); got != "mine" {
			t.Errorf("the configuration is %q", got)
		}
		fails(t, b.Host, pkg(Values{"name": "p-virtual"}), "p-real")
		fails(t, b.Host, pkg(Values{"name": "p-none"}), "p-none")
		fails(t, b.Host, pkg(Values{"name": "p-app", "version": "3.0"}), "3.0", "1.0 2.0")
		twice(t, b.Host, pkg(Values{"name": "p-recommends", "install_recommends": false}))
		if got := b.shell("dpkg-query -W -f '${db:Status-Status}' p-epoch || :"); strings.Contains(got, "installed") && !strings.Contains(got, "not-installed") {
			t.Errorf("p-epoch is %q, want it left out", got)
		}
		// on_remove only removes a package that the step installed.
		s := pkg(Values{"name": "p-real", "hold": true, "on_remove": "delete"})
		s.Revision = "00000000000000dd"
		run(t, b.Host, s, Changed)
		b.shell("dpkg -i /srv/repo/p-needs_1_all.deb")
		if err := b.Remove(t.Context(), s); !errors.Is(err, ErrNotOurs) || !strings.Contains(err.Error(), "p-needs") {
			t.Errorf("Remove() of what another package needs = %v", err)
		}
		b.shell("apt-mark auto p-needs") // like a plugin that came with the package
		if err := b.Remove(t.Context(), s); err != nil {
			t.Error(err)
		}
		own := pkg(Values{"name": "p-app", "on_remove": "delete"})
		own.Revision = "00000000000000ee"
		run(t, b.Host, own, Converged)
		if err := b.Remove(t.Context(), own); !errors.Is(err, ErrNotOurs) {
			t.Errorf("Remove() of what was there = %v", err)
		}
		if got := b.shell("dpkg-query -W -f '${Package} ' 'p-*'"); strings.Contains(got, "p-real") || !strings.Contains(got, "p-app") {
			t.Errorf("installed: %q", got)
		}
		// ansible 51663: somebody else holds dpkg's lock.
		hold := func(seconds string) {
			b.shell("rm -f /tmp/p-held; systemd-run --quiet --collect perl -e 'use Fcntl; open F, \">>/var/lib/dpkg/lock-frontend\"; my $l=pack(\"ssqql\", F_WRLCK, 0, 0, 0, 0); fcntl(F, F_SETLK, $l) or die; open G, \">/tmp/p-held\"; close G; sleep " + seconds + "'; while [ ! -e /tmp/p-held ]; do sleep 0.1; done")
		}
		hold("3")
		twice(t, b.Host, pkg(Values{"name": "p-real"}))
		hold("20")
		fails(t, b.Host, pkg(Values{"name": "p-post", "lock_timeout": "1s"}), "perl")
	})
}

// A script of a package rewrites the file of another step.
func TestPostInstallScriptThatRewritesAFile(t *testing.T) {
	t.Parallel()
	b := realHost(t, "sudo")
	b.shell(aptRepository)
	file := newStep(t, "file", Values{"path": "/srv/p-owned", "content": "owned\n"})
	post := newStep(t, "package", Values{"name": "p-post"})
	file.Name, post.Name = "file", "package"
	done := passOf(t, b.Host, file, post)
	if done[0].Outcome() != Failed || done[1].Outcome() != Changed || len(done[0].Unverified()) != 1 {
		t.Errorf("came out %s (%v), %s (%v)", done[0].Outcome(), done[0].Err, done[1].Outcome(), done[1].Err)
	}
	// The next pass corrects it.
	done = passOf(t, b.Host, file, post)
	if done[0].Outcome() != Changed || done[1].Outcome() != Converged {
		t.Errorf("the next pass: %s, %s", done[0].Outcome(), done[1].Outcome())
	}
}

// passOf runs steps in a pass, in their order.
func passOf(t *testing.T, h *Host, all ...*Step) []PassResult {
	t.Helper()
	p := &Pass{}
	for _, s := range all {
		p.steps = append(p.steps, &PassStep{Step: s})
	}
	results, err := p.Run(t.Context(), h, PassOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return results
}

// recordedManagers are stand-ins for package managers. They print their arguments, and answer as the real ones did:
// $have is the version that rpm has, and $codes are the next exit codes of dnf and zypper.
const recordedManagers = `said=$(mktemp)
trap 'cat "$said"; rm -f "$said"' EXIT
tell() { printf '%s ' "$@" >>"$said"; echo >>"$said"; }
next() { set -- $codes; code=${1:-0}; [ $# = 0 ] || shift; codes=$*; return $code; }
rpm() { tell rpm "$@"; case $2 in *-"$have"*) return 0 ;; esac; echo "package $2 is not installed"; return 1; }
dnf() { case $2 in repoquery) printf '%s\n' 1.9-1 1:1.2-1 1:1.10-1; return ;; esac; tell dnf "$@"; next; }
zypper() { tell "wait=$ZYPP_LOCK_TIMEOUT" zypper "$@"; next; }
apk() { tell apk "$@"; next; }
receipt() { :; }
(
`

// The commands for apk, which no test host has, and for dnf and zypper after errors that do not happen on the test
// hosts. TestSlowPackageOfEachManager uses the real ones.
func TestPackageCommands(t *testing.T) {
	tests := []struct {
		name, manager, do, have, codes string
		args                           Values
		want                           string
		code                           int
	}{
		{name: "an upgrade", manager: "dnf", do: "install", have: "1.2-1", args: Values{"version": "1.2"}, want: "dnf -y -q install nginx-1:1.2-1 \nrpm -q nginx-1.2-1 \n"},
		{name: "an epoch", manager: "dnf", do: "install", have: "1.2-1", args: Values{"version": "1:1.2-1"}, want: "dnf -y -q install nginx-1:1.2-1 \nrpm -q nginx-1.2-1 \n"},
		{name: "the newest of several", manager: "dnf", do: "install", have: "1.10-1", args: Values{"version": "1:1"}, want: "dnf -y -q install nginx-1:1.10-1 \nrpm -q nginx-1.10-1 \n"},
		{name: "a newer one is installed, which is allowed", manager: "dnf", do: "install", have: "2", args: Values{"version": "1.9"}, want: "dnf -y -q install nginx-1.9-1 \nrpm -q nginx-1.9-1 \ndnf -y -q downgrade nginx-1.9-1 \n"},
		{name: "a newer one is installed, and that is an error", manager: "dnf", do: "install", codes: "1 0", args: Values{"version": "1.9"}, want: "dnf -y -q install nginx-1.9-1 \ndnf -y -q downgrade nginx-1.9-1 \n"},
		{name: "there is no such version", manager: "dnf", do: "install", codes: "1 1", args: Values{"version": "9"}, want: "dnf -y -q install nginx-9 \ndnf -y -q downgrade nginx-9 \n", code: 1},
		{name: "no downgrade", manager: "dnf", do: "install", codes: "1", args: Values{"version": "1.9", "allow_downgrade": false}, want: "dnf -y -q install nginx-1.9-1 \n", code: 1},
		{name: "the newest version", manager: "dnf", do: "install", args: Values{"state": "latest"}, want: "dnf -y -q install nginx \ndnf -y -q upgrade nginx \n"},
		{name: "another repository", manager: "dnf", do: "install", args: Values{"enable_repositories": []string{"a", "b"}}, want: "dnf -y -q --enablerepo=a --enablerepo=b install nginx \n"},
		{name: "any version", manager: "zypper", do: "install", args: Values{"lock_timeout": "7s"}, want: "wait=7 zypper -n --quiet install nginx \n"},
		{name: "a version", manager: "zypper", do: "install", args: Values{"version": "1"}, want: "wait=300 zypper -n --quiet search -s --match-exact -t package nginx \nwait=300 zypper -n --quiet install --oldpackage nginx=1 \n"},
		{name: "a restart is advised", manager: "zypper", do: "install", codes: "102", want: "wait=300 zypper -n --quiet install nginx \n"},
		{name: "not found", manager: "zypper", do: "install", codes: "104", want: "wait=300 zypper -n --quiet install nginx \n", code: 104},
		{name: "it fails", manager: "zypper", do: "install", codes: "4", want: "wait=300 zypper -n --quiet install nginx \n", code: 4},
		{name: "a version", manager: "apk", do: "install", args: Values{"version": "1.26.2-r0"}, want: "apk add --wait 300 nginx=~1.26.2-r0 \n"},
		{name: "it fails", manager: "apk", do: "install", codes: "99", want: "apk add --wait 300 nginx \n", code: 99},
		{manager: "dnf", do: "remove", want: "dnf -y -q --setopt=clean_requirements_on_remove=False remove nginx \n"},
		{manager: "apk", do: "remove", want: "apk del --wait 300 nginx \n"},
	}
	for _, tt := range tests {
		t.Run(tt.manager+" "+tt.do+" "+tt.name, func(t *testing.T) {
			s := &Step{Type: packageType(), Args: Values{"name": "nginx"}}
			maps.Copy(s.Args, tt.args)
			text := preamble + "have=" + quote(tt.have) + " codes=" + quote(tt.codes) + "\n" + recordedManagers +
				s.packageScript(tt.manager, tt.do, "", "") + ")\n"
			res, err := runHere(t.Context(), script{text: text, limit: time.Minute}, []string{"/bin/sh"})
			if err != nil {
				t.Fatal(err)
			}
			if string(res.Stdout) != tt.want || res.Code != tt.code {
				t.Errorf("it ran\n%s, exit code %d, want\n%s, exit code %d: %s", res.Stdout, res.Code, tt.want, tt.code, res.Stderr)
			}
		})
	}
}

// Output of package managers that no test host has.
func TestPackageReadings(t *testing.T) {
	rpm := "a x86_64\np\tnginx\tx86_64\t1:1.8.0-10.el9\tinstalled\tinstall\np\tnginx\ti686\t1:1.7.0-1\tinstalled\tinstall\n"
	tests := []struct {
		manager, said, name, version string
	}{
		{"dnf", rpm, "nginx", "1:1.8.0-10.el9"},
		{"dnf", rpm, "nginx.i686", "1:1.7.0-1"},
		{"zypper", "a x86_64\n", "nginx", ""},
		{"apk", "k nginx-1.26.2-r0 x86_64 {nginx} (BSD-2-Clause) [installed]\nk nginx-mod-1.0-r0 x86_64 {nginx} (BSD) [installed]\n", "nginx", "1.26.2-r0"},
		{"apk", "k nginx-mod-1.0-r0 x86_64 {nginx} (BSD) [installed]\n", "nginx", ""},
		{"pacman", "q nginx 1.26.2-1\n", "nginx", "1.26.2-1"},
		{"nix", `{"elements":{"hello":{"storePaths":["/nix/store/00000000000000000000000000000000-hello-2.12.1"]}},"version":3}`, "hello", "2.12.1"},
		{"nix", `{"elements":[{"storePaths":["/nix/store/00000000000000000000000000000000-hello-2.12.1"]}],"version":2}`, "hello", "2.12.1"},
		{"nix", `{"elements":{"nodejs_20":{"attrPath":"legacyPackages.x86_64-linux.nodejs_20","storePaths":["/nix/store/0-nodejs-20.1"]}}}`, "nodejs_20", "20.1"},
		{"nix", `{"elements":[{"attrPath":"legacyPackages.x86_64-linux.a.dig","storePaths":["/nix/store/0-bind-9"]}]}`, "dig", ""},
		{"nix", `{"elements":{}}`, "hello", ""},
		{"apt", "a amd64\np\tlibc6\ti386\t1\tinstalled\tinstall\np\tlibc6\tamd64\t2\tinstalled\tinstall\n", "libc6", "2"},
		{"apt", "a amd64\np\tlibc6\ti386\t1\tinstalled\tinstall\np\tlibc6\tamd64\t2\tinstalled\tinstall\n", "libc6:i386", "1"},
		{"apt", "a amd64\np\tx\tall\t1\tconfig-files\tdeinstall\n", "x", ""},
	}
	for _, tt := range tests {
		r := parsePackage(tt.manager, tt.said, Values{"name": tt.name})
		if r.Exists != (tt.version != "") || r.Values.Text("installed_version") != tt.version {
			t.Errorf("%s of %q: %v %v, want %q", tt.name, tt.said, r.Exists, r.Values, tt.version)
		}
	}
	if err := parsePackage("nixos", "", Values{"name": "x"}).Err; err == nil || !strings.Contains(err.Error(), `manager = "nix"`) {
		t.Errorf("NixOS without a manager: %v", err)
	}
	for _, tt := range []struct {
		want, got string
		same      bool
	}{
		{"1.8.0-10", "1:1.8.0-10", true},
		{"1:1.8.0-10", "1:1.8.0-10", true},
		{"2:1.8.0-10", "1:1.8.0-10", false},
		{"1:1.8.0", "1.8.0", false},
		{"1.8", "1.8.0", true},
		{"1.8", "1:1.8.0-10", true},
		{"1.8", "1.80", false},
		{"1.8.0", "1.8", false},
		{"1", "1:2.0", false},
		{"27.5", "5:27.5.1-1~debian.12~bookworm", true},
		{"0:1.8", "1.8.0", true},
	} {
		if got := sameVersion(tt.want, tt.got); got != tt.same {
			t.Errorf("sameVersion(%q, %q) = %v", tt.want, tt.got, got)
		}
	}
}

// An apply must know what it will store, and must read what it cannot know.
func TestPackagePredictions(t *testing.T) {
	prior := Values{"state": "present", "installed_version": "1:1.26.3-2"}
	latest := Values{"state": "latest", "installed_version": "1.2", "latest_version": "1.2"}
	outdated := Values{"state": "present", "installed_version": "1.2", "latest_version": "1.3"} // as a refresh stores it
	for _, tt := range []struct {
		args, prior       Values
		installed, newest any
	}{
		{Values{}, nil, Unknown{}, nil},
		{Values{}, prior, "1:1.26.3-2", nil},
		{Values{"version": "1.26"}, prior, "1:1.26.3-2", nil},
		{Values{"version": "1.27"}, prior, Unknown{}, nil},
		{Values{"state": "absent"}, prior, nil, nil},
		{Values{"state": "latest"}, prior, Unknown{}, Unknown{}},
		{Values{"state": "latest"}, latest, "1.2", "1.2"},
		{Values{"state": "latest"}, outdated, Unknown{}, "1.3"},
		{Values{"state": "present"}, latest, "1.2", nil},
		{Values{"source": "/a.deb"}, prior, Unknown{}, nil},
		{Values{"source": "/a.deb"}, Values{"source": "/a.deb", "installed_version": "1"}, "1", nil},
	} {
		got, err := packageType().Predict(tt.args, tt.prior, false)
		if err != nil || got["installed_version"] != tt.installed || got["latest_version"] != tt.newest {
			t.Errorf("%v after %v: %v, %v; want the versions %v and %v", tt.args, tt.prior, got, err, tt.installed, tt.newest)
		}
	}
}
