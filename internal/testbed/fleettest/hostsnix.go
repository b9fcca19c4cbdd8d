package fleettest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// HostsNix returns [NixEnv] for the Nix of the hosts, which is newer than that of Debian 12. It
// writes the commands of that Nix into dir. They run on this machine and use its store.
func HostsNix(dir string) ([]string, error) {
	cache, err := CacheDir()
	if err != nil {
		return nil, err
	}
	img, err := imageIn(cache, Plain)
	if err != nil {
		return nil, err
	}
	loaders, err := filepath.Glob(filepath.Join(img.base, "lib*/ld-linux-*"))
	if err != nil || len(loaders) == 0 {
		return nil, errors.Join(fmt.Errorf("the base image %q has no dynamic loader", img.base), err)
	}
	libraries, err := filepath.Glob(filepath.Join(img.base, "usr/lib/*-linux-gnu"))
	if err != nil {
		return nil, err
	}
	command := fmt.Sprintf("#!/bin/sh\nexec %s --argv0 \"${0##*/}\" --library-path %s %s \"$@\"\n",
		loaders[0], strings.Join(libraries, ":"), filepath.Join(img.base, "usr/bin/nix"))
	for _, name := range []string{"nix", "nix-build", "nix-copy-closure", "nix-daemon", "nix-env", "nix-hash", "nix-instantiate", "nix-store"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(command), 0o755); err != nil {
			return nil, err
		}
	}
	env := append(NixEnv(), "PATH="+dir+":"+os.Getenv("PATH"))
	for i, kv := range env {
		if strings.HasPrefix(kv, "NIX_CONFIG=") {
			env[i] += "\nbuild-hook = " + filepath.Join(dir, "nix") + " __build-remote" // the default is /proc/self/exe, which is the dynamic loader here
		}
	}
	return env, nil
}
