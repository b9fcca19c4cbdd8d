package steps

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func waitForType() *Type {
	return &Type{
		Name: "wait_for", onlyWaits: true, Acts: true,
		Doc: "Waits until a port is open, a path exists or is gone, a URL answers, or a check succeeds. It changes nothing.",
		Attributes: []Attribute{
			{Name: "port", Type: Int, Doc: "A TCP port. The step waits until a program on the host listens on it, over IPv4 or IPv6."},
			{Name: "path", Type: String, check: checkPath, Doc: "The path to wait for."},
			stateAttribute("absent waits until the path is gone."),
			{Name: "contains", Type: String, check: checkOneLine, Doc: "Text that a line of the file at path must contain."},
			{Name: "url", Type: String, InCheck: "url", check: checkURL("a command that reads it from a file"), Doc: "An http or https URL without a user name or password. The host requests it with curl or wget, follows redirects, and uses no proxy."},
			{Name: "status_codes", Type: IntList, check: checkStatusCodes, Doc: "The accepted status codes of the URL. Default [200]."},
			{Name: "body_contains", Type: String, check: checkOneLine, Doc: "Text that the response of the URL must contain."},
			{Name: "skip_tls_verify", Type: Bool, Doc: "Accept any certificate of the URL."},
			{Name: "command", Type: String, InCheck: "command", Doc: "A command line for /bin/sh that changes nothing. The step waits until it exits with 0."},
			{Name: "timeout", Type: String, Default: "5m", Inert: true, check: checkDuration, Doc: "How long to wait."},
			{Name: "interval", Type: String, Default: "1s", Inert: true, check: checkDuration, Doc: "The pause between two checks."},
			triggersAttribute("When it changes, the step waits again."),
			{Name: "satisfied", Type: Bool, Computed: true, Doc: "Whether the condition is met."},
		},
		subject: func(Values) string { return "wait-for" },
		check:   checkWaitFor,
		predict: func(_ *Step, computed Values) error {
			computed["satisfied"] = true
			return nil
		},

		want:    func(*Step) (Wanted, error) { return Wanted{Values: Values{"satisfied": true}}, nil },
		observe: each(readConditions, func(s *Step) []string { words, _ := s.condition(); return words }, parseSatisfied),
		apply:   applyWaitFor,
	}
}

func checkWaitFor(args Values, errs *ArgumentErrors) {
	checkExactlyOne(args, errs, "port", "path", "url", "command")
	if p, ok := args["port"].(int64); ok && (p < 1 || p > 65535) {
		errs.add("port", "%d is not a port; it must be between 1 and 65535", p)
	}
	if args.Has("contains") && (args["path"] == nil || args.IsAbsent()) {
		errs.add("contains", `needs a path, and cannot be used with state = "absent"`)
	}
	if args.IsAbsent() && args["path"] == nil {
		errs.add("state", `"absent" needs a path`)
	}
	for _, name := range []string{"status_codes", "body_contains", "skip_tls_verify"} {
		if args[name] != nil && args["url"] == nil {
			errs.add(name, "needs a url")
		}
	}
}

func checkStatusCodes(v any) string {
	codes := v.([]int64)
	for _, code := range codes {
		if code < 200 || code > 599 {
			return fmt.Sprintf("%d is not a valid status code; it must be between 200 and 599", code)
		}
	}
	if len(codes) == 0 {
		return "must not be empty"
	}
	return ""
}

var readConditions = loadScript("waitfor/read.sh")

// condition returns the function for the condition of a step with its arguments, and what the step waits for. That text is
// for errors, so it leaves out the arguments that can contain a token.
func (s *Step) condition() (words []string, waitsFor string) {
	switch a, path := s.Args, s.Args.Text("path"); {
	case a.Has("port"):
		return []string{"port", fmt.Sprintf("%04X", a["port"])}, fmt.Sprintf("port %d", a["port"])
	case a.Has("contains"):
		return []string{"holds", path, a.Text("contains")}, "the text in " + path
	case a.Has("path") && a.IsAbsent():
		return []string{"gone", path}, path + " to disappear"
	case a.Has("path"):
		return []string{"path", path}, path
	case a.Has("url"):
		codes := "200"
		if a.Has("status_codes") {
			codes = strings.Trim(fmt.Sprint(a["status_codes"]), "[]")
		}
		withoutQuery, _, _ := strings.Cut(a.Text("url"), "?")
		return []string{"answers", a.Text("url"), codes, a.Text("body_contains"), flag(a.Flag("skip_tls_verify"), "1")}, withoutQuery
	default:
		return []string{"check", a.Text("command")}, "the command to succeed"
	}
}

// parseSatisfied is for a script that prints 1 if there is nothing to do. After 0, there can be a reason.
func parseSatisfied(_ *Step, out string) Reading {
	satisfied, reason, _ := strings.Cut(out, " ")
	return Reading{Exists: true, Values: Values{"satisfied": satisfied == "1"}, Unsatisfied: reason}
}

// Condition returns a text that is equal for wait_for steps that wait for the same, and for equal commands.
func (s *Step) Condition() string {
	if s.Type.Name == "command" {
		return fmt.Sprintf("%q", s.Args.only("command", "argv", "stdin", "creates", "removes", "unless", "environment", "working_dir", "run_as"))
	}
	words, _ := s.condition()
	return fmt.Sprintf("%q", words)
}

func applyWaitFor(ctx context.Context, h *Host, s *Step, _ Reading, _ Plan) (*Reading, error) {
	r, err := h.await(ctx, s)
	if err != nil {
		return r, err
	}
	return r, h.editReceipt(context.WithoutCancel(ctx), s, "receipt.write", "receipt")
}

// WaitFor waits for the condition of a wait_for step, up to its timeout. It writes nothing on the host.
func (h *Host) WaitFor(ctx context.Context, s *Step) error {
	_, err := h.await(ctx, s)
	return err
}

// await reads the condition again and again. If the connection is lost, the next reading makes a new one.
func (h *Host) await(ctx context.Context, s *Step) (*Reading, error) {
	limit := time.Duration(s.seconds("timeout")) * time.Second
	interval, err := time.ParseDuration(s.Args.Text("interval"))
	if err != nil {
		interval = time.Second
	}
	h.DropCache()
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var last error
	for {
		r, err := h.readNow(ctx, s)
		if err == nil && r.Err != nil {
			return &r, r.Err
		}
		if err == nil && r.Values["satisfied"] == true {
			return &r, nil
		}
		if err == nil && r.Unsatisfied != "" {
			err = errors.New(r.Unsatisfied)
		}
		if ctx.Err() == nil {
			last = err
		}
		if tfhosts.Sleep(ctx, interval) == nil {
			continue
		}
		_, waitsFor := s.condition()
		err = fmt.Errorf("waiting on %q for %s: timed out after %v", h.cfg.Name, waitsFor, limit)
		if last != nil {
			err = fmt.Errorf("%w; the last check failed: %w", err, last)
		}
		return nil, err
	}
}
