package setup

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/trust"
)

// Find returns the path of the setup file: the one that the user names, or the nearest one in the current directory and
// above it. The search ends at the top of a Git repository. If there is no file, Find returns DefaultPath.
//
// It refuses a file above a directory with a flake, which may be another project, and a file that another user could
// have put there.
func Find(env Environment) (string, error) {
	if named := env.Value("TF_HOSTS_SETUP"); named != "" {
		return named, nil
	}
	if exists(DefaultPath) {
		return DefaultPath, nil
	}
	dir, err := os.Getwd()
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir) // as in "cd -P .."
	}
	if err != nil {
		return "", fmt.Errorf("finding the current directory: %w", err)
	}
	for flake := ""; dir != filepath.Dir(dir) && !exists(filepath.Join(dir, ".git")); {
		if hasFlake(dir) {
			flake = cmp.Or(flake, dir)
		}
		dir = filepath.Dir(dir)
		if path := filepath.Join(dir, DefaultPath); exists(path) {
			return path, checkFound(path, flake)
		}
	}
	return DefaultPath, nil
}

// checkFound refuses a setup file above the current directory. flake is the nearest directory with a flake below that
// file, or "".
func checkFound(path, flake string) error {
	hint := tfhosts.Advise("to use it anyway", tfhosts.Cmd("--setup", path, "COMMAND"))
	if flake != "" {
		return tfhosts.WithExit(tfhosts.ExitUsage, hint.Advise("to create another one", tfhosts.Cmd("--setup", filepath.Join(flake, DefaultPath), "init")),
			fmt.Errorf("not using %s, because %s has its own flake or hive", path, flake))
	}
	if err := trust.Check(filepath.Dir(path)); err != nil {
		return tfhosts.WithExit(tfhosts.ExitUsage, hint, fmt.Errorf("not using %s: %w", path, err))
	}
	return nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
