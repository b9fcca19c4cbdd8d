package nix

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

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

// failedDrv finds the derivations in errors of Nix. Version 2.31 changed the wording from "builder
// for" to "Cannot build".
var failedDrv = regexp.MustCompile(`(?:builder for|[Cc]annot build) '(/nix/store/[^']+\.drv)'`)

// Build builds systems from their identities, all of them with one call of Nix. A system that
// cannot be built does not stop the others, and has its own error. The outputs are protected from
// the garbage collector until Release.
func (c *Client) Build(ctx context.Context, identities []string) (map[string]BuildResult, error) {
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

	var failed []string
	var buildErr error
	outs, missing, err := c.outputs(ctx, wanted)
	if err != nil {
		return nil, err
	}
	if len(missing) > 0 {
		c.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventStep, Op: "build", Message: "building " + english.Plural(len(missing), "system", "")})
		argv := c.argv("nix-store", append([]string{"--realise", "--keep-going"}, missing...)...)
		_, buildErr = c.runIn(ctx, "", argv, func(line string) {
			if strings.HasPrefix(line, "building '") || strings.HasPrefix(line, "copying path '") {
				c.cfg.Events.Send(tfhosts.Event{Kind: tfhosts.EventNotice, Op: "build", Message: strings.TrimRight(line, ".")})
			}
			for _, m := range failedDrv.FindAllStringSubmatch(line, -1) {
				failed = append(failed, m[1])
			}
		})
		if buildErr != nil && !errors.As(buildErr, new(*commandError)) {
			return nil, fmt.Errorf("building %s: %w", english.Plural(len(missing), "system", ""), buildErr)
		}
		if outs, missing, err = c.outputs(ctx, wanted); err != nil {
			return nil, err
		}
	}

	var built []string
	for _, id := range wanted {
		out := outs[id]
		if slices.Contains(missing, id) {
			results[id] = BuildResult{Err: c.buildFailure(ctx, id, failed, buildErr)}
			continue
		}
		if err := checkSystem(out); err != nil {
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
	out, err := c.run(ctx, "nix-store", append([]string{"--check-validity", "--print-invalid"}, paths...)...)
	if err != nil {
		return nil, fmt.Errorf("checking which paths are in the store: %w", err)
	}
	return strings.Fields(out), nil
}

func (c *Client) buildFailure(ctx context.Context, id string, failed []string, buildErr error) error {
	if !IsDerivation(id) {
		return fmt.Errorf("building %q: the path is not in this machine's store, and there is no derivation to build it", id)
	}
	closure, err := c.run(ctx, "nix-store", "--query", "--requisites", id)
	if err != nil {
		return fmt.Errorf("building %q: the derivation is not in this machine's store; evaluate it here first: %w", id, err)
	}
	needs := strings.Fields(closure)
	for _, drv := range failed {
		if !slices.Contains(needs, drv) {
			continue
		}
		text := fmt.Sprintf("builder for %q failed", drv)
		if log, err := c.run(ctx, "nix-store", "--read-log", drv); err == nil && log != "" {
			text += "; the last lines of its log:\n" + strings.Join(tfhosts.LastLines(log, 20), "\n")
		}
		return fmt.Errorf("building %q: %s", id, text)
	}
	if buildErr == nil {
		buildErr = errors.New("its output is missing after the build")
	}
	return fmt.Errorf("building %q: %w", id, buildErr)
}
