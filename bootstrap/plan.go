package bootstrap

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// plan shows what an apply would change. The output of OpenTofu goes to Config.Stdout.
func (s *session) plan(ctx context.Context) error {
	if err := s.leaveOutUnreachable(ctx); err != nil {
		return err
	}
	out := s.args.out
	if out == "" && s.tofu.circuits != nil { // only a plan file contains the changes of files
		out = s.tofu.newPlan("")
	}
	changes, flags := s.changesFile()
	changed, err := s.tofu.plan(ctx, out, flags, s.Stdout)
	if err != nil {
		return err
	}
	planned := &tofu.Planned{}
	if s.tofu.circuits != nil && changed && isFile(out) { // reading the plan of 3000 steps takes seconds
		if planned, err = s.tofu.readPlan(ctx, out); err != nil {
			return err
		}
		if err := s.tofu.showCircuits(planned); err != nil {
			return err
		}
	}
	if err := s.showNodeChanges(ctx, changes, planned); err != nil {
		return err
	}
	if changed && s.args.detailedExitcode {
		return tfhosts.Exit(tfhosts.ExitChanges)
	}
	return nil
}

// hasChanges is the exit code of OpenTofu for a plan with changes.
const hasChanges = 2

// plan runs "tofu plan" and reports whether the plan changes anything. If the output is discarded,
// it is shown after a failure.
//
// If out is not empty, the plan is saved there. Only this user can read it, since it contains
// everything that the state contains. A plan that can be applied also gets hashes of the files that
// the circuits read, so that an apply notices if they have changed.
func (w *workspace) plan(ctx context.Context, out string, flags []string, stdout io.Writer) (changed bool, err error) {
	if err := w.Fault.At("plan"); err != nil {
		return false, err
	}
	w.Events.Step("plan", "planning")
	args := w.planArgs(flags)
	var created bool
	var hashes map[string]string
	if out != "" {
		if created, err = privateFile(out); err != nil {
			return false, fmt.Errorf("writing the plan: %w", err)
		}
		if w.Verb.Name != "plan" || w.args.out != "" { // otherwise nobody can apply it
			hashes = w.hashReads(out)
		}
		args = append(args, "-out="+out)
	}
	code, err := w.run(ctx, command{args: args, stdout: stdout})
	if err == nil && code != 0 && code != hasChanges {
		if stdout == io.Discard {
			w.showOutput(ctx, "plan")
		}
		err = w.failure(ctx, "plan", code)
	}
	if err != nil {
		if created {
			err = errors.Join(err, os.Remove(out))
		}
		return false, err
	}
	if isFile(out) {
		err = w.addReads(out, hashes)
	}
	return code == hasChanges, err
}

func (w *workspace) planArgs(flags []string) []string {
	args := []string{"plan", "-input=false", "-detailed-exitcode", w.args.planParallelism}
	if w.Verb.Writes || w.args.lock {
		args = append(args, w.args.lockTimeout)
	} else {
		// A plan must not block an apply, so it takes no lock. It reads the state in a single
		// request, and OpenTofu checks whether a saved plan is stale before it applies it.
		args = append(args, "-lock=false")
	}
	if w.Verb.Name == "destroy" {
		args = append(args, "-destroy")
	}
	return append(args, flags...)
}

// isFile reports whether a file to which OpenTofu has written can be read again. A pipe cannot.
func isFile(path string) bool {
	fi, err := os.Stat(path)
	return err == nil && fi.Mode().IsRegular()
}

// privateFile makes sure that only this user can read a file that OpenTofu is going to write.
func privateFile(path string) (created bool, err error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err == nil {
		return true, f.Close()
	}
	if !errors.Is(err, fs.ErrExist) {
		return false, err
	}
	if fi, err := os.Stat(path); err != nil || !fi.Mode().IsRegular() {
		return false, err
	}
	return false, os.Chmod(path, 0o600)
}

// changesFile returns the file to which OpenTofu writes the changes as JSON, and the flags for that. Its
// text output stays the same.
func (s *session) changesFile() (file string, flags []string) {
	if s.args.json {
		return s.tofu.file("plan" + stdoutSuffix), s.args.flags
	}
	for _, flag := range s.args.flags {
		if into, ok := strings.CutPrefix(flag, "-json-into="); ok {
			return into, s.args.flags
		}
	}
	file = s.tofu.file("plan.jsonl")
	return file, append(slices.Clip(s.args.flags), "-json-into="+file)
}

// showNodeChanges shows what a plan changes on the nodes. file is the one of changesFile; planned
// has the changes of other resources.
func (s *session) showNodeChanges(ctx context.Context, file string, planned *tofu.Planned) error {
	if fi, err := os.Stat(file); err == nil && !fi.Mode().IsRegular() {
		return nil // the user's -json-into is a pipe
	}
	changes, err := tofu.PlannedNodes(file)
	if err != nil {
		return err
	}
	if err := s.fleet.nodes.Complete(changes, s.state.Served()); err != nil {
		return err
	}
	planned.Nodes = changes
	var notBuilt error
	if s.BuildPlan || s.WhatRestarts {
		notBuilt = s.fleet.build(ctx, changes)
	}
	s.fleet.warn("roots", s.fleet.savePlanned(changes)) // also after a failed build, because their derivations are GC roots
	if notBuilt != nil {
		return notBuilt
	}
	if err := s.fleet.show(ctx, planned, s.args.flags); err != nil {
		return err
	}
	var failed []error
	for _, id := range tfhosts.SortedNames(s.fleet.built) {
		if err := s.fleet.built[id].Err; err != nil {
			failed = append(failed, err)
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d systems do not build: %w", len(failed), len(s.fleet.built), errors.Join(failed...))
	}
	return nil
}
