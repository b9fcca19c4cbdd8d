package nix

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// BuildResult is the result for one identity.
type BuildResult struct {
	// Out is the store path of the system.
	Out string
	// Err names the derivation that failed, and has the last lines of its log.
	Err error
}

// Build builds systems from their identities, all of them with one call of Nix. A system that
// cannot be built does not stop the others, and has its own error. The outputs are protected from
// the garbage collector until Release.
func (c *Client) Build(ctx context.Context, identities []string) (map[string]BuildResult, error) {
	return c.build(ctx, identities, checkSystem)
}

// build builds any derivations, with one call of Nix. check gets each output.
func (c *Client) build(ctx context.Context, identities []string, check func(out string) error) (map[string]BuildResult, error) {
	identities = slices.Compact(slices.Sorted(slices.Values(identities)))
	results := make(map[string]BuildResult, len(identities))
	var wanted []string
	for _, id := range identities {
		if !IsStorePath(id) {
			results[id] = BuildResult{Err: fmt.Errorf("building %q: it is neither a store path nor a derivation", id)}
			continue
		}
		wanted = append(wanted, id)
	}
	if len(wanted) == 0 {
		return results, nil
	}

	progress := &buildProgress{Client: c, names: map[int64]string{}, started: map[int]int{}, planned: map[int]int{}, requests: map[int64]*time.Timer{}}
	var buildErr error
	outs, missing, err := c.outputs(ctx, wanted)
	if err != nil {
		return nil, err
	}
	if c.options.given["--repair"] {
		missing = wanted
	}
	if len(missing) > 0 {
		c.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventStep, Op: "build", Message: "building " + english.Plural(len(missing), "system", "")})
		flags, err := c.flakeSettings(ctx)
		if err != nil {
			return nil, err
		}
		if c.cfg.MachinesFile != "" && !slices.Contains(c.options.settings, "builders") {
			flags = append(flags, "--option", "builders", "@"+c.cfg.MachinesFile)
		}
		if c.options.given["--repair"] {
			flags = append(flags, "--repair")
		}
		argv := c.argv("nix-store", slices.Concat([]string{"--realise", "--keep-going", "--log-format", "internal-json"}, flags, missing)...)
		_, buildErr = c.runFiltered(ctx, "", argv, progress.read)
		for _, timer := range progress.requests {
			timer.Stop()
		}
		if buildErr != nil && !errors.As(buildErr, new(*commandError)) {
			return nil, fmt.Errorf("building %s: %w", english.Plural(len(missing), "system", ""), buildErr)
		}
		if outs, missing, err = c.outputs(ctx, wanted); err != nil {
			return nil, err
		}
	}

	if len(missing) == 0 && len(progress.refusals) > 0 {
		c.warnOnce(strings.Join(progress.refusals, "; "), tfhosts.Say(whoseKeys)...)
	}
	var built []string
	for _, id := range wanted {
		out := outs[id]
		if slices.Contains(missing, id) {
			results[id] = BuildResult{Err: c.buildFailure(ctx, id, progress, buildErr)}
			continue
		}
		if err := check(out); err != nil {
			results[id] = BuildResult{Err: fmt.Errorf("building %q: %w", id, err)}
			continue
		}
		results[id] = BuildResult{Out: out}
		built = append(built, out)
	}
	if err := c.addRoots(ctx, built...); err != nil {
		return nil, err
	}
	return results, nil
}

// HostOptions returns the arguments for a build on a host: those settings of the user and of the flakes that mean the same
// on another machine. Others name files or builders of this one, or contain its tokens.
func (c *Client) HostOptions(ctx context.Context) (args []string, err error) {
	ofFlakes, err := c.flakeSettings(ctx)
	for option := range slices.Chunk(slices.Concat(c.options.settings, ofFlakes), 3) {
		switch strings.TrimPrefix(option[1], "extra-") {
		case "max-jobs":
			if option[2] != "0" { // 0 sends all builds of this machine to its builders
				args = append(args, option...)
			}
		case "cores", "keep-going", "keep-failed", "fallback", "timeout", "max-silent-time", "substitute", "substituters", "trusted-public-keys":
			args = append(args, option...)
		}
	}
	if c.options.given["--repair"] {
		args = append(args, "--repair")
	}
	return args, err
}

// outputs returns the store path of the system of each identity. missing are the identities whose
// system is not in the store yet.
func (c *Client) outputs(ctx context.Context, identities []string) (outs map[string]string, missing []string, err error) {
	outs = make(map[string]string, len(identities))
	invalid, err := c.invalid(ctx, identities)
	if err != nil {
		return nil, nil, err
	}
	var drvs []string
	for _, id := range identities {
		switch {
		case slices.Contains(invalid, id):
			missing = append(missing, id)
		case IsDerivation(id):
			drvs = append(drvs, id)
		default:
			outs[id] = id
		}
	}
	ofDrvs, err := c.outputsOf(ctx, drvs)
	if err != nil {
		return nil, nil, err
	}
	maps.Copy(outs, ofDrvs)
	if invalid, err = c.invalid(ctx, slices.Collect(maps.Values(outs))); err != nil {
		return nil, nil, err
	}
	for _, id := range identities {
		if out, ok := outs[id]; ok && slices.Contains(invalid, out) {
			missing = append(missing, id)
		}
	}
	return outs, missing, nil
}

// Outputs returns the store path of the system of each derivation, whether it is built or not.
// Derivations that are not in this store are left out.
func (c *Client) Outputs(ctx context.Context, drvs []string) (map[string]string, error) {
	outs, _, err := c.outputs(ctx, slices.DeleteFunc(slices.Clone(drvs), func(p string) bool { return !IsDerivation(p) }))
	return outs, err
}

// Output returns the store path that a derivation builds, whether it is built or not.
func (c *Client) Output(ctx context.Context, drv string) (string, error) {
	if err := CheckStorePaths(drv); err != nil {
		return "", err
	}
	printed, err := c.run(ctx, "nix-store", "--query", "--outputs", drv)
	if err != nil {
		return "", fmt.Errorf("reading the outputs of %q: %w", drv, err)
	}
	out := "" // the output "out": its name has no suffix, so it is the shortest
	for _, path := range strings.Fields(printed) {
		if out == "" || len(path) < len(out) {
			out = path
		}
	}
	return out, nil
}

// outputsOf asks Nix only once if each derivation has one output, as systems do. Otherwise the list
// that Nix prints cannot be assigned to the derivations.
func (c *Client) outputsOf(ctx context.Context, drvs []string) (map[string]string, error) {
	outs := make(map[string]string, len(drvs))
	if len(drvs) > 1 {
		printed, err := c.run(ctx, "nix-store", append([]string{"--query", "--outputs"}, drvs...)...)
		if err != nil {
			return nil, fmt.Errorf("reading the outputs of %d derivations: %w", len(drvs), err)
		}
		if paths := strings.Fields(printed); len(paths) == len(drvs) {
			for i, drv := range drvs {
				outs[drv] = paths[i]
			}
			return outs, nil
		}
	}
	for _, drv := range drvs {
		out, err := c.Output(ctx, drv)
		if err != nil {
			return nil, err
		}
		outs[drv] = out
	}
	return outs, nil
}

// invalid returns which of the paths are not in the store.
func (c *Client) invalid(ctx context.Context, paths []string) ([]string, error) {
	if len(paths) == 0 {
		return nil, nil
	}
	if err := CheckStorePaths(paths...); err != nil {
		return nil, err
	}
	out, err := c.run(ctx, "nix-store", append([]string{"--check-validity", "--print-invalid"}, paths...)...)
	if err != nil {
		return nil, fmt.Errorf("checking which paths are in the store: %w", err)
	}
	return strings.Fields(out), nil
}

const buildElsewhere = `to build on the host itself, set "build_on": "target" in the runner settings of the node; to build on another machine, use --builders`

var (
	// storePaths finds the paths in an error of Nix.
	storePaths = regexp.MustCompile(DefaultStore + `/[0-9a-z]{32}-[^\s'"^!]+`)
	// builderFailed and otherPlatform have the wording before and since Nix 2.30.
	builderFailed = regexp.MustCompile(`^builder for |Reason: builder failed`)
	otherPlatform = regexp.MustCompile(`is required to build|Reason: (?:platform mismatch|required system or feature not available|missing system features)`)
)

// NeedsOtherPlatform reports whether a build has failed because neither this machine nor its builders have the platform or the features for it.
func NeedsOtherPlatform(err error) bool { return err != nil && otherPlatform.MatchString(err.Error()) }

// FirstError returns the first line of the first error about a derivation in the log of a build, or "".
func FirstError(log string) string {
	return strings.TrimPrefix(regexp.MustCompile(`(?m)^error: .*'/nix/store/.*\.drv'.*`).FindString(log), "error: ")
}

// buildFailure returns the first of the messages of Nix that is about something that a system needs. Later ones are
// usually its consequences.
func (c *Client) buildFailure(ctx context.Context, id string, progress *buildProgress, buildErr error) error {
	if !IsDerivation(id) {
		return fmt.Errorf("building %q: the path is not in this machine's store, and there is no derivation to build it", id)
	}
	closure, err := c.run(ctx, "nix-store", "--query", "--requisites", id)
	if err != nil {
		return fmt.Errorf("building %q: the derivation is not in this machine's store; evaluate it here first: %w", id, err)
	}
	needs := strings.Fields(closure)
	failed, ok := errors.AsType[*commandError](buildErr)
	var causes []string // errors about no derivation, such as those of a cache
	for _, text := range progress.errors {
		paths := storePaths.FindAllString(text, -1)
		i := slices.IndexFunc(paths, func(p string) bool { return slices.Contains(needs, p) })
		switch {
		case i < 0 || !ok:
			if !slices.ContainsFunc(paths, IsDerivation) {
				causes = append(causes, text)
			}
			continue
		case len(progress.refusals) > 0 && !builderFailed.MatchString(text): // its advice would be to add a builder
			return refusedByBuilders(id, progress.refusals, failed)
		case otherPlatform.MatchString(text):
			text += "\n" + buildElsewhere
		case builderFailed.MatchString(text):
			text, _, _ = strings.Cut(text, "\n       Output paths:")
			text, _, _ = strings.Cut(text, ";\n") // whether Nix adds lines of the log depends on its version and settings
			if log, err := c.run(ctx, "nix-store", "--read-log", paths[i]); err == nil && log != "" {
				text += "\nthe last lines of its log:\n" + strings.Join(tfhosts.LastLines(WithoutColours(log), 20), "\n")
			}
		}
		causes = slices.Compact(causes)
		lines := slices.Concat([]string{text}, causes[:min(len(causes), 3)], progress.refusals)
		return fmt.Errorf("building %q: %s%s", id, strings.Join(lines, "\n"), failed.log)
	}
	if ok && len(progress.refusals) > 0 {
		return refusedByBuilders(id, progress.refusals, failed)
	}
	if buildErr == nil {
		buildErr = errors.New("its output is missing after the build")
	}
	return fmt.Errorf("building %q: %w", id, buildErr)
}

func refusedByBuilders(id string, refusals []string, failed *commandError) error {
	return fmt.Errorf("building %q: %s\n%s%s", id, strings.Join(refusals, "\n"), whoseKeys, failed.log)
}
