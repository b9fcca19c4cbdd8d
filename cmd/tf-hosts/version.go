package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	goversion "github.com/hashicorp/go-version"

	"fediversity.eu/tf-hosts/internal/history"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// version is the same in every kind of build: the Nix package reads this line. A packager can replace it with the linker's -X.
var version = "0.1.0-rc1"

func programVersion() string { return strings.TrimPrefix(version, "v") }

// origin returns what the histories of hosts record about this run.
func (p *program) origin(ctx context.Context, s *tfhosts.Setup) tfhosts.Origin {
	origin := history.Origin(ctx, s, p.dir, p.environ)
	origin.Version = programVersion()
	return origin
}

// warnOfNewerVersion warns once in a run if a newer version has changed a host. It refuses nothing, because the host may lie.
func (p *program) warnOfNewerVersion(host string, entries []tfhosts.HistoryEntry) {
	e := tfhosts.LastEntry(entries, func(e tfhosts.HistoryEntry) bool { return isNewer(e.Version, programVersion()) })
	if e == nil {
		return
	}
	p.warnedOfVersion.Do(func() {
		text := fmt.Sprintf("version %s has changed %s, but this is version %s, which may misread what it has left there", e.Version, host, programVersion())
		tfhosts.Events(p.log.Event).Warn("version", text, tfhosts.Say("update tf-hosts on this machine")...)
	})
}

// isNewer compares two semantic versions. It returns false if either is not valid.
func isNewer(a, b string) bool {
	first, badFirst := goversion.NewSemver(a)
	second, badSecond := goversion.NewSemver(b)
	return badFirst == nil && badSecond == nil && first.GreaterThan(second)
}

// withVersionHint adds the version of the program to an error about a file that a newer version may accept.
func withVersionHint(err error) error {
	if problems, ok := errors.AsType[*setup.ProblemsError](err); ok && problems.MayBeNewer() {
		return errors.Join(err, &tfhosts.ExitError{Code: tfhosts.ExitCodeOf(err), Hint: tfhosts.Say("this is version " + programVersion() + "; the file may be for a newer one")})
	}
	return err
}
