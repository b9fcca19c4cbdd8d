package steps

import (
	"strings"
	"testing"
)

// rpmRepository builds rpm packages on the host, and a repository for dnf and zypper.
const rpmRepository = `
mkdir -p /etc/rpm && echo '%_dbpath /var/lib/rpm' >/etc/rpm/macros # Debian's is root's own
mkdir -p /srv/rpms
mk() { # NAME VERSION [EPOCH]
	cat >/tmp/$1.spec <<S
Name: $1
Version: $2
Release: 1
${3:+Epoch: $3}
${4:+Provides: $4}
Summary: test
License: none
BuildArch: noarch
%description
test
%files
S
	rpmbuild -bb --quiet --define "_topdir /tmp/rpm" --define "_rpmdir /srv/rpms" /tmp/$1.spec
}
for v in 1.0 2.0; do mk r-app $v; done
mk r-epoch 1.8.0 1
mk r-stays 1 '' r-virtual
rpm -i /srv/rpms/noarch/r-stays-1-1.noarch.rpm # zypper fails where no package is left
createrepo_c --quiet /srv/rpms
mkdir -p /etc/yum.repos.d /etc/zypp/repos.d
printf '[test]\nname=test\nbaseurl=file:///srv/rpms\ngpgcheck=0\nenabled=1\n' | tee /etc/yum.repos.d/test.repo >/etc/zypp/repos.d/test.repo
`

// pacmanRepository builds packages for pacman on the host, and a repository.
const pacmanRepository = `
mkdir -p /srv/pacman && cd /srv/pacman
mk() { # NAME VERSION
	printf 'pkgname = %s\npkgbase = %s\npkgver = %s\npkgdesc = test\narch = any\nsize = 0\n' "$1" "$1" "$2" >.PKGINFO
	tar -czf "$1-$2-any.pkg.tar.gz" .PKGINFO
}
mk c-app 1.0-1
mk c-mod 3-1
repo-add -q test.db.tar.gz ./*.pkg.tar.gz
printf '[options]\nArchitecture = auto\nSigLevel = Never\n[test]\nServer = file:///srv/pacman\n' >/etc/pacman.conf
pacman -Sy >/dev/null
`

// nixRegistry is a nixpkgs with two packages.
const nixRegistry = `
mkdir -p /srv/nixpkgs
cat >/srv/nixpkgs/flake.nix <<'N'
{
  outputs = _: {
    packages.x86_64-linux = builtins.mapAttrs (name: version: derivation {
      name = "${builtins.replaceStrings [ "_3" ] [ "" ] name}-${version}";
      system = "x86_64-linux";
      builder = "/bin/sh";
      args = [ "-c" "/bin/mkdir -p $out/share; echo ${version} >$out/share/${name}" ];
    }) { n-app = "1.2"; n-app-extra_3 = "3"; };
  };
}
N
echo '{"flakes":[],"version":2}' >/etc/nix/registry-of-all.json
echo 'flake-registry = /etc/nix/registry-of-all.json' >>/etc/nix/nix.conf
nix --extra-experimental-features 'nix-command flakes' registry add nixpkgs path:/srv/nixpkgs
`

// The package managers of other distributions than Debian, each with its own repository.
func TestSlowPackageOfEachManager(t *testing.T) {
	t.Parallel()
	b := realHost(t, "managers")
	b.shell(rpmRepository)
	b.shell(pacmanRepository)
	pkg := func(manager, name string, args Values) *Step {
		all := Values{"manager": manager, "name": name}
		for k, v := range args {
			all[k] = v
		}
		return newStep(t, "package", all)
	}
	absent := func(s *Step) *Step {
		s.Args["state"] = "absent"
		return s
	}
	for _, manager := range []string{"dnf", "zypper"} {
		r := twice(t, b.Host, pkg(manager, "r-app", nil))
		if r.Values["installed_version"] != "2.0-1" || r.Values["manager_used"] != manager {
			t.Errorf("%s: reading = %v", manager, r.Values)
		}
		twice(t, b.Host, pkg(manager, "r-app", Values{"version": "1.0-1"}))
		fails(t, b.Host, pkg(manager, "r-app", Values{"version": "9-1"}), "package.update")
		run(t, b.Host, pkg(manager, "r-app", Values{"version": "1.0-1"}), Converged)
		twice(t, b.Host, pkg(manager, "r-app", Values{"version": "2.0-1"}))
		// salt 26340: an epoch is never found, or never converges.
		twice(t, b.Host, pkg(manager, "r-epoch", Values{"version": "1.8.0-1"}))
		run(t, b.Host, pkg(manager, "r-epoch", Values{"version": "1:1.8.0-1"}), Converged)
		twice(t, b.Host, pkg(manager, "r-app", Values{"version": "1"}))
		if manager == "dnf" {
			if r := twice(t, b.Host, pkg(manager, "r-app", Values{"state": "latest"})); r.Values["latest_version"] != "2.0-1" {
				t.Errorf("the latest version is %v", r.Values)
			}
			twice(t, b.Host, pkg(manager, "r-app", Values{"source": "/srv/rpms/noarch/r-app-1.0-1.noarch.rpm"}))
			run(t, b.Host, pkg(manager, "r-virtual", nil), Converged) // r-stays provides it
		}
		fails(t, b.Host, pkg(manager, "r-none", nil), "r-none")
		fails(t, b.Host, pkg(manager, "r-app", Values{"hold": true}), "hold: false instead of true")
		twice(t, b.Host, absent(pkg(manager, "r-app", nil)))
		twice(t, b.Host, absent(pkg(manager, "r-epoch", nil)))
	}

	// A repository for dnf, on a host that has no other package manager. Its packages must be signed.
	b.shell(`systemd-run --quiet --unit=rpms python3 -m http.server --directory /srv/rpms 8099
for name in apt-get zypper; do mv /usr/bin/$name /usr/bin/$name.away; done; mv /etc/yum.repos.d/test.repo /srv
rpm -e r-app 2>/dev/null || :`)
	repository := newStep(t, "repository", Values{
		"name": "served", "url": "http://127.0.0.1:8099/$basearch/..", "priority": int64(7), "on_remove": "delete",
		"key": "-----BEGIN PGP PUBLIC KEY BLOCK-----\n\nkey\n-----END PGP PUBLIC KEY BLOCK-----\n",
	})
	repository.Revision = "00000000000000ac"
	b.shell("mkdir /srv/rpms/x86_64")
	twice(t, b.Host, repository)
	if got := b.shell("dnf -q repoquery --qf '%{evr}' r-app"); !strings.Contains(got, "2.0-1") {
		t.Errorf("dnf finds %q in the new repository", got)
	}
	fails(t, b.Host, pkg("dnf", "r-app", nil), "GPG")
	if err := b.Remove(t.Context(), repository); err != nil {
		t.Error(err)
	}
	if got := b.shell("ls /etc/yum.repos.d /etc/pki/rpm-gpg"); strings.Contains(got, "served") {
		t.Errorf("left after the removal: %q", got)
	}
	b.shell("for name in apt-get zypper; do mv /usr/bin/$name.away /usr/bin/$name; done; mv /srv/test.repo /etc/yum.repos.d")

	twice(t, b.Host, pkg("pacman", "c-mod", nil))
	if r := twice(t, b.Host, pkg("pacman", "c-app", nil)); r.Values["installed_version"] != "1.0-1" {
		t.Errorf("pacman: reading = %v", r.Values)
	}
	fails(t, b.Host, pkg("pacman", "c-none", nil), "c-none")
	twice(t, b.Host, absent(pkg("pacman", "c-app", nil)))
	run(t, b.Host, pkg("pacman", "c-mod", nil), Converged)

	// The mirror has moved the file that the lists name.
	b.shell(`sed -i 's|file:///srv/rpms|http://127.0.0.1:8099|' /etc/yum.repos.d/test.repo /etc/zypp/repos.d/test.repo
dnf -q makecache; zypper -n -q refresh; cd /srv/rpms; mv noarch moved; createrepo_c --quiet .
cd /srv/pacman; rm -f /var/cache/pacman/pkg/c-app*; mv c-app-1.0-1-any.pkg.tar.gz moved.pkg.tar.gz; repo-add -q test.db.tar.gz moved.pkg.tar.gz`)
	for manager, name := range map[string]string{"dnf": "r-app", "zypper": "r-app", "pacman": "c-app"} {
		fails(t, b.Host, pkg(manager, name, Values{"update_cache": "never"}))
		run(t, b.Host, pkg(manager, name, nil), Changed)
		run(t, b.Host, absent(pkg(manager, name, nil)), Changed)
	}

	if got := b.shell("rpm -qa | grep ^r-; pacman -Qq"); got != "r-stays-1-1.noarch\nc-mod" {
		t.Errorf("left: %q", got)
	}
	for _, h := range []*bed{b, realHost(t, "h1")} { // two generations of nix
		h.shell(nixRegistry)
		twice(t, h.Host, pkg("nix", "n-app-extra_3", nil)) // its store path has another name
		if r := twice(t, h.Host, pkg("nix", "n-app", nil)); r.Values["installed_version"] != "1.2" {
			t.Errorf("%s: nix: reading = %v", h.real.Name, r.Values)
		}
		fails(t, h.Host, pkg("nix", "n-none", nil), "n-none")
		fails(t, h.Host, pkg("nix", "n-app", Values{"version": "9"}), "nixpkgs")
		twice(t, h.Host, absent(pkg("nix", "n-app", nil)))
		run(t, h.Host, pkg("nix", "n-app-extra_3", nil), Converged)
		twice(t, h.Host, absent(pkg("nix", "n-app-extra_3", nil)))
	}
}
