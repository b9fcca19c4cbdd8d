package tofu

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	tfjson "github.com/hashicorp/terraform-json"
	"golang.org/x/sys/unix"
)

// The variables of the launcher. Each flag and each variable for OpenTofu has its own, because Linux limits one
// variable to 128 KiB.
const (
	launchVariable = "TF_HOSTS_LAUNCH"
	flagPrefix     = launchVariable + "_FLAG_" // a number follows
	envPrefix      = launchVariable + "_ENV_"  // the name follows
)

// launch describes how the launcher starts OpenTofu.
type launch struct {
	Program string
	// Files are existing files for stdout and stderr. Without them, OpenTofu writes to the pipes of terraform-exec.
	Files []string
	// Operands is the number of arguments at the end that are not flags.
	Operands int
	// Version makes the launcher answer "tofu version -json" itself, unless it is empty. OpenTofu needs 50 ms for that.
	Version string
}

// environment returns the variables for a launcher that adds flags to the command, and starts it with exactly env.
func (l launch) environment(flags, env []string) map[string]string {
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

// IsLauncher reports whether a Runner has started this process. Each program that uses a Runner must check that first,
// and then call Launch.
func IsLauncher() bool { return os.Getenv(launchVariable) != "" }

// Launch replaces this process with OpenTofu. If that fails, it prints the reason and returns an exit code.
//
// It undoes what terraform-exec does to the process. OpenTofu gets no SIGKILL when its parent dies, and no SIGPIPE
// either, because it writes to files. It also gets the variables and flags that terraform-exec refuses or does not know.
func Launch() int {
	var l launch
	err := json.Unmarshal([]byte(os.Getenv(launchVariable)), &l)
	switch {
	case err != nil:
		err = fmt.Errorf("reading %s: %w", launchVariable, err)
	case l.Version != "":
		err = json.NewEncoder(os.Stdout).Encode(tfjson.VersionOutput{Version: l.Version})
	default:
		err = l.becomeTofu(os.Args[1:])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "tf-hosts: error: starting OpenTofu:", err)
		return 1
	}
	return 0
}

func (l launch) becomeTofu(args []string) error {
	var flags, env []string
	for _, kv := range os.Environ() {
		if kv, ok := strings.CutPrefix(kv, envPrefix); ok {
			env = append(env, kv)
		} else if strings.HasPrefix(kv, flagPrefix) {
			flags = append(flags, os.Getenv(flagPrefix+strconv.Itoa(len(flags))))
		}
	}
	args = slices.DeleteFunc(args, func(arg string) bool { return arg == noColor }) // the flags decide
	args = slices.Insert(args, len(args)-l.Operands, flags...)                      // the last flag of a name counts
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
