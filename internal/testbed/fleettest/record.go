package fleettest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// process identifies a process, even if its PID is used again later.
type process struct {
	PID   int    `json:"pid"`
	Start uint64 `json:"start"` // clock ticks after boot, field 22 of /proc/PID/stat
}

func processOf(pid int) (process, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return process{}, err
	}
	// The name, in parentheses, may contain spaces.
	s := string(b)
	fields := strings.Fields(s[strings.LastIndexByte(s, ')')+1:])
	if len(fields) < 20 {
		return process{}, fmt.Errorf("reading /proc/%d/stat: %d fields", pid, len(fields))
	}
	start, err := strconv.ParseUint(fields[19], 10, 64)
	return process{PID: pid, Start: start}, err
}

func (p process) alive() bool {
	now, err := processOf(p.PID)
	return err == nil && now == p
}

func (p process) kill() {
	if p.PID > 1 && p.alive() {
		_ = syscall.Kill(p.PID, syscall.SIGKILL)
	}
}

// record is fleet.json in the directory of the fleet: everything that the fleet sets up. It is
// written before that.
type record struct {
	Owner  process               `json:"owner"`
	Bridge string                `json:"bridge"`
	Hosts  map[string]hostRecord `json:"hosts"`
}

type hostRecord struct {
	Netns string `json:"netns"`
	Link  string `json:"link"`
	// Bridge is the bridge of this host, if it has a Delay.
	Bridge string `json:"bridge,omitempty"`
	Cgroup string `json:"cgroup"`
	// Processes are systemd-nspawn and the host's first process in the current boot.
	Processes []process `json:"processes,omitempty"`
	// Mount is a file system that is mounted outside of the host, if there is one.
	Mount string `json:"mount,omitempty"`
}

func (r record) save(dir string) error {
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return durable.Replace(filepath.Join(dir, "fleet.json"), b, 0o644, "fleet", nil)
}

// Sweep removes what the fleets of dead owners left behind in the cache directory of cfg: hosts,
// network interfaces, network namespaces, mounts and files. It does not touch fleets whose owner is
// alive. It returns the directories that it removed.
func Sweep(ctx context.Context, cfg Config) ([]string, error) {
	cfg, err := cfg.complete()
	if err != nil {
		return nil, err
	}
	root := filepath.Join(cfg.CacheDir, "fleets")
	unlock, err := lockDir(root)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return sweepLocked(ctx, root)
}

func sweepLocked(ctx context.Context, root string) ([]string, error) {
	entries, err := os.ReadDir(root)
	if err != nil {
		return nil, fmt.Errorf("sweeping fleets: %w", err)
	}
	var swept []string
	var errs []error
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		dir := filepath.Join(root, e.Name())
		var r record
		b, err := os.ReadFile(filepath.Join(dir, "fleet.json"))
		if err == nil {
			err = json.Unmarshal(b, &r)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist): // nothing was set up yet
		case err != nil:
			errs = append(errs, fmt.Errorf("sweeping %q: %w", dir, err))
			continue
		case r.Owner.alive():
			continue
		}
		err = r.teardown(ctx)
		if err == nil {
			err = os.RemoveAll(dir)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("sweeping %q: %w", dir, err))
			continue
		}
		swept = append(swept, dir)
	}
	return swept, errors.Join(errs...)
}

// teardown stops and removes everything in r. The caller then removes the directory, and holds the
// lock of the fleets for that.
func (r record) teardown(ctx context.Context) error {
	cgroups := cgroupMount()
	for _, h := range r.Hosts {
		for _, p := range h.Processes {
			p.kill()
		}
		if cgroups != "" && h.Cgroup != "" {
			// A host may have been started but not recorded yet. Its cgroup contains nothing else.
			_ = os.WriteFile(filepath.Join(cgroups, h.Cgroup, "cgroup.kill"), []byte("1"), 0o200)
		}
	}
	var errs []error
	for _, h := range r.Hosts {
		for _, p := range h.Processes {
			errs = append(errs, waitGone(ctx, p))
		}
		if cgroups != "" && h.Cgroup != "" {
			removeCgroup(ctx, filepath.Join(cgroups, h.Cgroup))
		}
		if exists(filepath.Join("/run/netns", h.Netns)) {
			if _, err := command(ctx, "ip", "netns", "delete", h.Netns); err != nil {
				errs = append(errs, err)
			}
		}
		errs = append(errs, deleteLink(ctx, h.Link), deleteLink(ctx, h.Bridge))
		if h.Mount != "" && mounted(h.Mount) {
			if err := syscall.Unmount(h.Mount, syscall.MNT_DETACH); err != nil {
				errs = append(errs, fmt.Errorf("unmounting %q: %w", h.Mount, err))
			}
		}
	}
	return errors.Join(append(errs, deleteLink(ctx, r.Bridge))...)
}

// deleteLink deletes a network interface, unless it is gone or disappears in the meantime.
func deleteLink(ctx context.Context, link string) error {
	if path := filepath.Join("/sys/class/net", link); link != "" && exists(path) {
		// While the kernel removes a namespace, ip no longer finds its links, but /sys still lists them.
		_, err := command(ctx, "ip", "link", "delete", link)
		if err != nil && poll(ctx, 10*time.Second, "the removal of "+link, func() (bool, error) { return !exists(path), nil }) != nil {
			return err
		}
	}
	return nil
}

func waitGone(ctx context.Context, p process) error {
	return poll(ctx, 10*time.Second, fmt.Sprintf("the end of process %d", p.PID), func() (bool, error) {
		return !p.alive() || zombie(p.PID), nil
	})
}

func zombie(pid int) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	s := string(b)
	return err != nil || strings.HasPrefix(s[strings.LastIndexByte(s, ')')+1:], " Z")
}

// poll calls done until it returns true or an error, for at most limit.
func poll(ctx context.Context, limit time.Duration, what string, done func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		ok, err := done()
		if ok || err != nil {
			return err
		}
		if err := tfhosts.Sleep(ctx, 10*time.Millisecond); err != nil {
			return fmt.Errorf("waiting for %s: %w", what, err)
		}
	}
}

// cgroupMount returns where version 2 of cgroup is mounted, or "" if it is not mounted.
func cgroupMount() string {
	b, _ := os.ReadFile("/proc/self/mounts") // without it, no mount is known
	for _, line := range strings.Split(string(b), "\n") {
		if f := strings.Fields(line); len(f) > 2 && f[2] == "cgroup2" {
			return f[1]
		}
	}
	return ""
}

// removeCgroup removes a tree of cgroups without processes, leaves first. The kernel needs a moment
// to notice that the last process is gone.
func removeCgroup(ctx context.Context, dir string) {
	_ = poll(ctx, 2*time.Second, "an empty cgroup", func() (bool, error) {
		var dirs []string
		_ = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				dirs = append(dirs, path)
			}
			return nil
		})
		for i := len(dirs) - 1; i >= 0; i-- {
			_ = syscall.Rmdir(dirs[i])
		}
		return !exists(dir), nil
	})
}

func mounted(path string) bool {
	b, err := os.ReadFile("/proc/self/mounts")
	return err == nil && strings.Contains(string(b), " "+path+" ")
}
