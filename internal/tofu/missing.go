package tofu

import (
	"bytes"
	"errors"
	"regexp"

	"github.com/tidwall/gjson"
)

// missingFile matches how the operating system, OpenTofu's function file and Nix report a missing file.
var missingFile = regexp.MustCompile(`[Nn]o such file|no file exists|' does not exist|is not tracked by Git`)

// LacksFile reports whether a plan, or the evaluation before it, has failed because a file does not exist.
func LacksFile(err error) bool {
	if exit, ok := errors.AsType[*ExitError](err); ok {
		return exit.lacksFile
	}
	return err != nil && missingFile.MatchString(err.Error())
}

// withCause adds what LacksFile needs to the error of a plan, from its JSON messages. The messages themselves may have secrets.
func withCause(err error, stream []byte) error {
	if exit, ok := errors.AsType[*ExitError](err); ok {
		for line := range bytes.Lines(stream) {
			exit.lacksFile = exit.lacksFile || missingFile.MatchString(gjson.GetBytes(line, "diagnostic.[summary,detail]").Raw)
		}
	}
	return err
}
