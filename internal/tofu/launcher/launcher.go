// Package launcher stands between terraform-exec and OpenTofu. terraform-exec starts this program, and the launcher
// replaces it with OpenTofu.
//
// It undoes what terraform-exec does to the process. OpenTofu gets no SIGKILL when its parent dies, and no SIGPIPE
// either, because it writes to files. It also gets the variables and flags that terraform-exec refuses or does not know.
package launcher

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// The variables of the launcher. Each flag and each variable for OpenTofu has its own, because Linux limits one
// variable to 128 KiB.
const (
	launchVariable = "TF_HOSTS_LAUNCH"
	flagPrefix     = launchVariable + "_FLAG_" // a number follows
	envPrefix      = launchVariable + "_ENV_"  // the name follows
)

// NoColor is the flag that terraform-exec adds to each command. The launcher removes it, so the flags decide.
const NoColor = "-no-color"

// Launch describes how the launcher starts OpenTofu.
type Launch struct {
	Program string
	// Files are existing files for stdout and stderr. Without them, OpenTofu writes to the pipes of terraform-exec.
	Files []string
	// Operands is the number of arguments at the end that are not flags.
	Operands int
	// Version makes the launcher answer "tofu version -json" itself, unless it is empty. OpenTofu needs 50 ms for that.
	Version string
}

// Environment returns the variables for a launcher that adds flags to the command, and starts it with exactly env.
func (l Launch) Environment(flags, env []string) map[string]string {
	text, _ := json.Marshal(l) // never fails for such values
	all := map[string]string{launchVariable: string(text)}
	for i, flag := range flags {
		all[flagPrefix+strconv.Itoa(i)] = flag
	}
	for _, kv := range env {
		name, value, _ := strings.Cut(kv, "=")
		all[envPrefix+name] = value
	}
	return all
}

// Go initializes this package before the large libraries, because it imports none of them. A launch in main would
// wait for them, which takes five times as long.
func init() {
	if os.Getenv(launchVariable) != "" {
		os.Exit(launch())
	}
}

// launch replaces this process with OpenTofu. If that fails, it prints the reason and returns an exit code.
func launch() int {
	var l Launch
	err := json.Unmarshal([]byte(os.Getenv(launchVariable)), &l)
	switch {
	case err != nil:
		err = fmt.Errorf("reading %s: %w", launchVariable, err)
	case l.Version != "":
		err = json.NewEncoder(os.Stdout).Encode(map[string]string{"terraform_version": l.Version})
	default:
		err = l.becomeTofu(os.Args[1:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "tf-hosts: error: starting OpenTofu:", err)
		return 1
	}
	return 0
}

func (l Launch) becomeTofu(args []string) error {
	var flags, env []string
	for _, kv := range os.Environ() {
		if kv, ok := strings.CutPrefix(kv, envPrefix); ok {
			env = append(env, kv)
		} else if strings.HasPrefix(kv, flagPrefix) {
			flags = append(flags, os.Getenv(flagPrefix+strconv.Itoa(len(flags))))
		}
	}
	args = slices.DeleteFunc(args, func(arg string) bool { return arg == NoColor })
	args = slices.Insert(args, len(args)-l.Operands, flags...) // the last flag of a name counts
	for i, path := range l.Files {
		fd, err := unix.Open(path, unix.O_WRONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			err = unix.Dup2(fd, unix.Stdout+i)
		}
		if err != nil {
			return fmt.Errorf("opening %q: %w", path, err)
		}
	}
	// In the background, a provisioner that asks on the terminal would stop OpenTofu forever. Without one, it fails.
	if tty, err := unix.Open("/dev/tty", unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
		_ = unix.IoctlSetInt(tty, unix.TIOCNOTTY, 0) // not every system supports it
	}
	if err := outliveParent(); err != nil {
		return err
	}
	return fmt.Errorf("%q: %w", l.Program, unix.Exec(l.Program, append([]string{l.Program}, args...), env))
}
