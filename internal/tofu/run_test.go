package tofu_test

import (
	"context"
	"crypto/rand"
	"debug/buildinfo"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"fediversity.eu/tf-hosts/internal/tofu"
	"fediversity.eu/tf-hosts/internal/tofu/tofutest"
)

type output struct {
	mu    sync.Mutex
	parts []string
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.parts = append(o.parts, strings.Fields(string(p))...)
	return len(p), nil
}

// script returns a Runner for a shell script in place of OpenTofu, and its directory.
func script(t *testing.T, text string) (*tofu.Runner, string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), rand.Text())
	program := filepath.Join(dir, "tofu")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(program, []byte("#!/bin/sh\n"+text), 0o700)); err != nil {
		t.Fatal(err)
	}
	r, err := tofu.NewRunner(&tofu.Engine{Path: program}, dir, dir)
	if err != nil {
		t.Fatal(err)
	}
	return r, dir
}

// TestErrorsFollowThePlan: in a log, stdout and stderr are one file.
func TestErrorsFollowThePlan(t *testing.T) {
	r, _ := script(t, "echo plan; echo error >&2")
	for range 10 {
		var both output
		err := r.Apply(t.Context(), tofu.Call{Stdout: &both, Stderr: &both}, "plan", 1, nil)
		if want := []string{"plan", "error"}; err != nil || !slices.Equal(both.parts, want) {
			t.Fatalf("%v, output %q, want %q", err, both.parts, want)
		}
	}
}

// terraform-exec refuses these variables, and has no option for these flags or for a second address.
func TestLauncherPassesEverythingOn(t *testing.T) {
	r, _ := script(t, `printf '%s|' "$@" "$TF_VAR_x" "$TF_LOG" "$TF_HOSTS_LAUNCH$TF_APPEND_USER_AGENT"; exit 3`)
	var out strings.Builder
	call := tofu.Call{Flags: []string{"-var=a=b c", "-var-file=f"}, Env: []string{"TF_VAR_x=old", "TF_VAR_x=a=1", "TF_LOG=info"}, Stdout: &out, Color: true}
	if exit, ok := errors.AsType[*tofu.ExitError](r.StateRm(t.Context(), call, "one", "two")); !ok || exit.Code != 3 {
		t.Errorf("the error is %v, want the exit code 3", exit)
	}
	if want := "state|rm|-lock-timeout=0s|-lock=true|-var=a=b c|-var-file=f|two|one|a=1|info||"; out.String() != want {
		t.Errorf("OpenTofu got %q, want %q", &out, want)
	}
}

func TestOpenTofuIsAskedForItsVersionOnce(t *testing.T) {
	installed := tofutest.Engine(t)
	find := tofu.FindConfig{Explicit: installed.Path, CacheDir: t.TempDir()}
	if _, err := tofu.Find(t.Context(), find); err != nil {
		t.Fatal(err)
	}
	if written, err := os.ReadDir(find.CacheDir); err != nil || len(written) != 0 {
		t.Errorf("Find, which the doctor uses, has written %v, %v", written, err)
	}
	if _, err := tofu.Get(t.Context(), find); err != nil {
		t.Fatal(err)
	}
	if _, err := buildinfo.ReadFile(installed.Resolved); err != nil {
		t.Skip("the installed OpenTofu is a wrapper")
	}
	find.Environ = []string{"GOMEMLIMIT=invalid"} // no Go program starts with this
	if engine, err := tofu.Get(t.Context(), find); err != nil || engine.Version != installed.Version {
		t.Errorf("the second Get() = %+v, %v, want version %s", engine, err, installed.Version)
	}
}

// A wrapper is asked once in each run, although terraform-exec wants the version before several commands.
func TestVersionManagerChangesTheVersion(t *testing.T) {
	_, dir := script(t, `echo "$1" >>"${0%/*}/starts"; echo "{\"terraform_version\": \"$CHOSEN\"}"`)
	find := tofu.FindConfig{Explicit: filepath.Join(dir, "tofu"), CacheDir: t.TempDir(), Environ: []string{"CHOSEN=1.12.0"}}
	engine, err := tofu.Get(t.Context(), find)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		r, errRunner := tofu.NewRunner(engine, dir, dir)
		if err = errors.Join(err, errRunner); err == nil {
			err = r.Taint(t.Context(), tofu.Call{}, "a.b")
		}
	}
	if starts, _ := os.ReadFile(filepath.Join(dir, "starts")); err != nil || string(starts) != "version\ntaint\ntaint\n" {
		t.Errorf("OpenTofu was started for %q, %v", starts, err)
	}
	find.Environ = []string{"CHOSEN=1.9.0"}
	if _, err := tofu.Get(t.Context(), find); !errors.Is(err, tofu.ErrNoEngine) {
		t.Errorf("after a downgrade, the error is %v, want ErrNoEngine", err)
	}
}

// A wrapper may hide the failure of a plan too.
func TestExitCodeAloneIsNotAnEmptyPlan(t *testing.T) {
	r, _ := script(t, "exit 0")
	if summary, err := r.Plan(t.Context(), tofu.Call{}, tofu.PlanOptions{}); err == nil {
		t.Errorf("Plan() = %+v, want an error", summary)
	}
}

type onWrite func()

func (f onWrite) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

// By default, terraform-exec kills OpenTofu 60 s after it has interrupted it.
func TestSlowExitAfterAnInterrupt(t *testing.T) {
	if testing.Short() {
		t.Skip("takes more than a minute")
	}
	r, dir := script(t, "trap 'echo interrupt >>log' INT; echo started; until [ -s log ]; do sleep 0.1; done; sleep 65; echo stored >>log; exit 1")
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := r.Apply(ctx, tofu.Call{Env: os.Environ(), Stdout: onWrite(cancel)}, "plan", 1, nil)
	if log, _ := os.ReadFile(filepath.Join(dir, "log")); string(log) != "interrupt\nstored\n" {
		t.Errorf("the log is %q, and the error %v", log, err)
	}
}
