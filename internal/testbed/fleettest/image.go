package fleettest

import (
	"cmp"
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gofrs/flock"
)

const (
	imagePackages = "systemd,systemd-sysv,dbus,openssh-server,iproute2,ca-certificates,sudo,perl,zstd"
	defaultMirror = "http://deb.debian.org/debian"
)

// Image is the software of a container. Tests never build an image, because a build needs minutes and a package mirror.
// [BuildImages] does, and tools/deps runs it before the tests.
type Image string

// All images have systemd, sshd, sudo and Nix. Those of Debian 13 and 12 differ in their additional packages.
const (
	Plain           Image = ""
	Tools           Image = "tools" // the programs that some types of steps need
	Fish            Image = "fish"
	UFW             Image = "ufw"
	Firewalld       Image = "firewalld"
	AgentAuth       Image = "agent-auth" // for sudo with an SSH agent
	Nftables        Image = "nftables"
	Nginx           Image = "nginx"
	WebApp          Image = "web-app" // nginx, PostgreSQL and Gunicorn
	BusyBox         Image = "busybox"
	Firewalls       Image = "firewalls" // ufw, firewalld and the tools
	Debian12        Image = "debian-12"
	PackageManagers Image = "package-managers"
)

// recipe is the release of Debian and the additional packages of an image.
type recipe struct{ suite, packages string }

func recipes() map[Image]recipe {
	return map[Image]recipe{
		Plain:           {"trixie", ""},
		Tools:           {"trixie", "e2fsprogs curl unzip git cron"},
		Fish:            {"trixie", "fish locales"},
		UFW:             {"trixie", "ufw"},
		Firewalld:       {"trixie", "firewalld"},
		AgentAuth:       {"trixie", "libpam-ssh-agent-auth"},
		Nftables:        {"trixie", "nftables"},
		Nginx:           {"trixie", "nginx"},
		WebApp:          {"trixie", "nginx postgresql gunicorn python3-psycopg2 curl"},
		BusyBox:         {"trixie", "busybox e2fsprogs git cron"},
		Firewalls:       {"trixie", "ufw firewalld curl git cron"},
		Debian12:        {"bookworm", "wget unzip git cron"},
		PackageManagers: {"bookworm", "dnf zypper rpm createrepo-c pacman-package-manager makepkg libarchive-tools"},
	}
}

// Images returns all images.
func Images() []Image { return slices.Sorted(maps.Keys(recipes())) }

// QuickImages returns the images that "make test" builds. Only slow tests may use the others.
func QuickImages() []Image { return []Image{Plain, Tools, Firewalls} }

// ErrNoImage means that a host needs an image or a disk that has not been built.
var ErrNoImage = errors.New("an image of the hosts is missing")

//go:embed image/layer.sh
var layerScript string

// image has the read-only layers below a host.
type image struct {
	base     string // Debian
	layer    string // makes Debian look like NixOS, with a first system closure
	packages string // additional packages; empty if there are none
	disk     string // instead of the layers, for a virtual machine
}

// lower returns the layers in the form that overlayfs needs, the topmost one first.
func (img image) lower() string {
	layers := []string{img.packages, img.layer, img.base}
	return strings.Join(slices.DeleteFunc(layers, func(dir string) bool { return dir == "" }), ":")
}

func hashOf(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:6])
}

// imageIn returns where the layers of an image are, whether or not they exist.
func imageIn(cache string, name Image) (image, error) {
	c, err := baseClosureText()
	if err != nil {
		return image{}, err
	}
	r, dir := recipes()[name], filepath.Join(cache, "image")
	img := image{
		base:  filepath.Join(dir, r.suite+"-"+hashOf(r.suite, imagePackages)),
		layer: filepath.Join(dir, "layer-"+hashOf(r.suite, imagePackages, layerScript, c)),
	}
	if r.packages != "" {
		img.packages = filepath.Join(dir, string(name)+"-"+hashOf(r.suite, imagePackages, packagesScript, r.packages))
	}
	return img, nil
}

// findImage returns the image of a host, or [ErrNoImage].
func findImage(cache string, hc HostConfig) (image, error) {
	if hc.System != "" {
		return image{}, nil // it is created in the directory of the fleet
	}
	img, err := imageIn(cache, hc.Image)
	dirs, target := strings.Split(img.lower(), ":"), "tests"
	if !slices.Contains(QuickImages(), hc.Image) {
		target = "slow"
	}
	if hc.VM != "" {
		img = image{disk: diskIn(vmRootIn(cache, img), hc.VM)}
		dirs, target = []string{img.disk}, "vm"
	}
	if missing := slices.DeleteFunc(dirs, exists); err == nil && len(missing) > 0 {
		err = fmt.Errorf("%w: %s; \"tools/deps %s\" builds it", ErrNoImage, missing[0], target)
	}
	return img, err
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// part is a directory of the cache, and how to fill it.
type part struct {
	dir, what string
	build     func(ctx context.Context, dir string) error
}

// parts returns the layers of an image, in the order in which they are built.
func (img image) parts(r recipe) []part {
	all := []part{
		{img.base, "installing Debian " + r.suite, func(ctx context.Context, dir string) error { return buildBase(ctx, r.suite, dir) }},
		{img.layer, "adding the first system to Debian " + r.suite, func(ctx context.Context, dir string) error { return buildLayer(ctx, img.base, dir) }},
	}
	if img.packages == "" {
		return all
	}
	return append(all, part{img.packages, "installing " + r.packages, func(ctx context.Context, dir string) error {
		return inOverlay(ctx, img.base, dir, packagesScript, strings.Fields(r.packages)...)
	}})
}

// BuildImages builds what the cache directory lacks of the images and disks of cfg.Hosts, and reports each part to cfg.Events.
// It needs root, debootstrap and the package mirror in the machine's apt sources. It has no time limit. Two callers may run
// at once. A build that fails or is killed leaves no image and no mount behind.
func BuildImages(ctx context.Context, cfg Config) error {
	cfg, err := cfg.complete()
	if err != nil {
		return err
	}
	var parts []part
	for _, hc := range cfg.Hosts {
		img, err := imageIn(cfg.CacheDir, hc.Image)
		if err != nil {
			return err
		}
		parts = append(parts, img.parts(recipes()[hc.Image])...)
		if hc.VM != "" {
			parts = append(parts, diskParts(cfg.CacheDir, img, hc.VM)...)
		}
	}
	if len(missingParts(parts)) == 0 {
		return nil // without the lock, which the build of another image holds for minutes
	}
	unlock, err := lockDir(filepath.Join(cfg.CacheDir, "image"))
	if err != nil {
		return err
	}
	defer unlock()
	parts = missingParts(parts)
	started := time.Now()
	for i, p := range parts {
		cfg.Events.Step("image.build", fmt.Sprintf("[%d/%d] %s", i+1, len(parts), p.what))
		if err := p.buildAtomically(ctx); err != nil {
			return fmt.Errorf("%s in %q: %w", p.what, p.dir, err)
		}
	}
	cfg.Events.Step("image.ready", "the images are ready after "+time.Since(started).Round(time.Second).String())
	return nil
}

// missingParts returns the parts that do not exist yet, each once.
func missingParts(parts []part) (missing []part) {
	for _, p := range parts {
		if !exists(p.dir) && !slices.ContainsFunc(missing, func(m part) bool { return m.dir == p.dir }) {
			missing = append(missing, p)
		}
	}
	return missing
}

// buildAtomically builds the part in a temporary directory, so p.dir is complete if it exists. The caller holds the lock.
func (p part) buildAtomically(ctx context.Context) error {
	scratch := filepath.Join(filepath.Dir(p.dir), "building")
	if err := os.RemoveAll(scratch); err != nil { // what a killed build has left
		return err
	}
	dir := filepath.Join(scratch, "part")
	err := os.MkdirAll(dir, 0o755)
	if err == nil {
		err = p.build(ctx, dir)
	}
	if err == nil {
		err = os.Rename(dir, p.dir)
	}
	return errors.Join(err, os.RemoveAll(scratch))
}

// isolated runs a command with its own mounts and processes. They all end with it, and it ends with this process.
func isolated(ctx context.Context, argv ...string) (string, error) {
	runtime.LockOSThread() // the signal comes when the thread that has started the command ends
	defer runtime.UnlockOSThread()
	cmd := exec.CommandContext(ctx, "unshare", append([]string{"--mount", "--propagation", "private", "--pid", "--kill-child", "--mount-proc"}, argv...)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return runCommand(cmd)
}

func buildBase(ctx context.Context, suite, dir string) error {
	if _, err := isolated(ctx, "debootstrap", "--variant=minbase", "--include="+imagePackages, suite, dir, mirror()); err != nil {
		return err
	}
	// In the list of debootstrap, nix-bin would fail on libdbd-sqlite3-perl.
	_, err := isolated(ctx, "chroot", dir, "sh", "-ec",
		`export DEBIAN_FRONTEND=noninteractive; apt-get install -y -qq --no-install-recommends nix-bin; apt-get clean`)
	return err
}

// buildLayer runs layer.sh in the base image, and saves the changes in dir.
func buildLayer(ctx context.Context, base, dir string) error {
	closureDir := filepath.Join(dir, "usr/share/tf-hosts/base")
	if _, err := NewClosure(closureDir, baseClosure()); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "usr/share/tf-hosts/layer.sh"), []byte(layerScript), 0o644); err != nil {
		return err
	}
	return inOverlay(ctx, base, dir, `exec sh -e /usr/share/tf-hosts/layer.sh`)
}

// packagesScript installs packages into an image that is not running.
const packagesScript = `export PATH=/usr/sbin:/usr/bin:/sbin:/bin DEBIAN_FRONTEND=noninteractive
apt-get update -qq
apt-get install -y -qq --no-install-recommends "$@"
apt-get clean
rm -rf /var/lib/apt/lists/*`

// inOverlay runs a script in an image that consists of the layers lower, and saves the changes in
// dir.
func inOverlay(ctx context.Context, lower, dir, script string, args ...string) error {
	tmp, err := os.MkdirTemp(filepath.Dir(dir), "work-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(tmp) }()
	for _, d := range []string{"work", "root"} {
		if err := os.Mkdir(filepath.Join(tmp, d), 0o755); err != nil {
			return err
		}
	}
	_, err = isolated(ctx, append([]string{
		"sh", "-ec",
		`mount -t overlay overlay -o "lowerdir=$1,upperdir=$2,workdir=$3/work" "$3/root"
		mount -t proc proc "$3/root/proc"
		mount --rbind /dev "$3/root/dev" # nix builds on a pseudo terminal
		root=$3/root script=$4
		shift 4
		exec chroot "$root" sh -ec "$script" sh "$@"`, "sh", lower, dir, tmp, script,
	}, args...)...)
	return err
}

// mirror returns the package mirror in the machine's apt sources: the first one that serves Debian
// itself.
func mirror() string {
	files, _ := filepath.Glob("/etc/apt/sources.list.d/*") // the pattern is valid
	for _, name := range append([]string{"/etc/apt/sources.list"}, files...) {
		text, _ := os.ReadFile(name) // a file that cannot be read names no mirror
		if uri := mirrorIn(string(text)); uri != "" {
			return uri
		}
	}
	return defaultMirror
}

// mirrorIn finds a mirror of Debian in an apt source file of either format.
func mirrorIn(text string) string {
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) < 2 || (fields[0] != "deb" && fields[0] != "URIs:") {
			continue
		}
		for _, f := range fields[1:] {
			if strings.HasPrefix(f, "http") && strings.HasSuffix(strings.TrimSuffix(f, "/"), "/debian") {
				return f
			}
		}
	}
	return ""
}

// lockDir creates a directory if it is missing, and takes its lock. The kernel releases it when the process ends.
func lockDir(dir string) (unlock func(), err error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	lock := flock.New(filepath.Join(dir, ".lock"))
	if err := lock.Lock(); err != nil {
		return nil, fmt.Errorf("locking %q: %w", dir, err)
	}
	return func() { _ = lock.Unlock() }, nil
}

// missingTools returns the commands that the hosts need and that this machine does not have.
func missingTools() []string {
	dirs := append(filepath.SplitList(os.Getenv("PATH")), "/usr/sbin", "/sbin")
	isInstalled := func(tool string) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool {
			st, err := os.Stat(filepath.Join(dir, tool))
			return err == nil && st.Mode()&0o111 != 0
		})
	}
	return slices.DeleteFunc([]string{"systemd-nspawn", "ip", "unshare", "nsenter", "ssh-keygen"}, isInstalled)
}

// nixSystem returns Nix's name for the platform on which this program runs.
func nixSystem() string {
	names := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}
	return cmp.Or(names[runtime.GOARCH], runtime.GOARCH) + "-" + runtime.GOOS
}
