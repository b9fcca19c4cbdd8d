package main

import "runtime/debug"

// version is set by the linker in the Makefile and in the Nix package.
var version string

// programVersion returns the linker's version or, after "go install", the module's version.
func programVersion() string {
	if version != "" {
		return version
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" && info.Main.Version != "(devel)" {
		return info.Main.Version
	}
	return "dev"
}
