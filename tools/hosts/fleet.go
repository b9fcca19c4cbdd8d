package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"fediversity.eu/tf-hosts/internal/testbed/fleettest"
)

// usersFile lists the users of the state server.
const usersFile = "/etc/tf-hosts-users.json"

// backendUnit runs the state server.
const backendUnit = `[Service]
Type=exec
StateDirectory=tf-hosts-states tf-hosts-backend
StateDirectoryMode=0700
Restart=on-failure
ExecStart=@toplevel@/bin/tf-hosts backend serve --dir /var/lib/tf-hosts-states --init-once /var/lib/tf-hosts-backend/initialized --listen 127.0.0.1:8080 --users ` + usersFile + "\n"

// fleet boots the two hosts of the tutorial. It writes to dir what users have if they own two machines: a
// key, the systems and the addresses. The system of state1 runs binary as the state server.
func fleet(ctx context.Context, cfg fleettest.Config, binary, dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("creating the directory of the fleet: %w", err)
	}
	if files, err := os.ReadDir(dir); err != nil || len(files) > 0 {
		return cmp.Or(err, fmt.Errorf("the directory %q contains an earlier fleet and your files: rename it to keep them, or remove it with \"make clean\"", dir))
	}
	cfg.Hosts = []fleettest.HostConfig{{Name: "state1"}, {Name: "app1"}}
	f, err := fleettest.Start(ctx, cfg)
	if err != nil {
		return err
	}
	if err := furnish(f, binary, dir); err != nil {
		return errors.Join(fmt.Errorf("writing %q: %w", dir, err), f.Close(), os.RemoveAll(dir)) // nobody has used it yet
	}
	for _, h := range f.Hosts {
		fmt.Printf("%-8s %s\n", h.Name, h.Addr())
	}
	fmt.Printf("in another terminal, as root: cd %s && . ./env\nPress Ctrl-C to stop the hosts\n", dir)
	<-ctx.Done()
	return f.Close()
}

func furnish(f *fleettest.Fleet, binary, dir string) error {
	binary, err := filepath.Abs(binary)
	if err != nil {
		return err
	}
	program, err := os.ReadFile(binary)
	if err != nil {
		return err
	}
	key, err := os.ReadFile(f.KeyFile())
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(dir, "key"), key, 0o600); err != nil {
		return err
	}
	work, err := filepath.Abs(filepath.Join(dir, "work"))
	if err != nil {
		return err
	}
	env := fmt.Sprintf("# The program, its working directory, a Nix without daemon and network, and the hosts.\nexport PATH='%s':\"$PATH\"\n", filepath.Dir(binary))
	// States of an earlier fleet would describe other hosts.
	for _, kv := range append(fleettest.NixEnv(), "BOOTSTRAP_STATE_DIR="+work) {
		name, value, _ := strings.Cut(kv, "=")
		env += fmt.Sprintf("export %s='%s'\n", name, value)
	}
	for _, h := range f.Hosts {
		spec := fleettest.ClosureSpec{Name: h.Name}
		if h.Name == "state1" {
			spec.Files = map[string]string{"bin/tf-hosts": string(program)}
			spec.Units = map[string]string{"tf-hosts-backend.service": backendUnit}
		}
		if _, err := fleettest.NewClosure(filepath.Join(dir, "systems", h.Name), spec); err != nil {
			return err
		}
		name := strings.ToUpper(h.Name)
		env += fmt.Sprintf("%s='%s' %s_KEY='%s'\n", name, h.Addr(), name, h.HostKey())
	}
	return os.WriteFile(filepath.Join(dir, "env"), []byte(env), 0o600)
}
