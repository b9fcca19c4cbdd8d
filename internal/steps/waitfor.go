package steps

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

func waitForType() *Type {
	return &Type{
		Name: "wait_for", Acts: true,
		Doc: "Waits until a port is open, a path exists or is gone, a URL answers, or a check succeeds. It changes nothing.",
		Attributes: []Attribute{
			{Name: "port", Type: Int, Doc: "A TCP port. The step waits until a program on the host listens on it, over IPv4 or IPv6."},
			{Name: "path", Type: String, check: checkPath, Doc: "The path to wait for."},
			stateAttribute("absent waits until the path is gone."),
			{Name: "contains", Type: String, Doc: "Text that the file at path must contain."},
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

// readConditions has a function for each kind of condition, which prints 1 if it is met, or 0. After 0, there can be
// a reason.
const readConditions = `look() { "$@"; }
port() {
	for t in /proc/net/tcp /proc/net/tcp6; do
		[ -r "$t" ] || continue
		while read -r _ at _ state _; do
			case $at.$state in *:$1.0A) echo 1; return ;; esac
		done <"$t"
	done
	echo 0
}
path() { if exists "$1"; then echo 1; else echo 0; fi; }
gone() { if exists "$1"; then echo 0; else echo 1; fi; }
holds() { if locate "$1" f && [ -f "./$base" ] && open_file && grep -qF -e "$2" <&8; then echo 1; else echo 0; fi; }
check() { if timeout 60 /bin/sh -c "$1" >/dev/null 2>&1 </dev/null; then echo 1; else echo 0; fi; }
# answers asks the URL $1 for one of the status codes $2 and the text $3. With $4, it accepts any certificate.
answers() (
	codes=$2 text=$3
	if command -v curl >/dev/null; then
		set -- curl -q -sSL --globoff ${4:+-k} -D /dev/stderr "$1"
	elif ! command -v wget >/dev/null; then
		echo "r the host has neither curl nor wget; install one of them in an earlier step"
		return
	elif wget --version >/dev/null 2>&1; then
		set -- wget -nv -S --no-hsts --content-on-error ${4:+--no-check-certificate} -O - "$1"
	else
		missing=
		case $1,$4 in https:*,) missing="check certificates" ;; esac
		case ${text:+ $codes} in *' '[!2]*) missing="return the text of an error" ;; esac
		if [ -n "$missing" ]; then
			echo "r the wget of BusyBox does not $missing; install curl in an earlier step"
			return
		fi
		set -- wget -q -S ${4:+--no-check-certificate} -O - "$1"
	fi
	unset http_proxy https_proxy HTTPS_PROXY all_proxy ALL_PROXY
	# The headers are in stderr, and the body is in stdout.
	said=$({ timeout 30 "$@" | if [ -n "$text" ]; then grep -qF -e "$text"; else cat >/dev/null; fi; } 2>&1) && found=1 || found=
	code=$(printf '%s\n' "$said" | sed -n 's|^ *HTTP/[0-9.]* \([0-9]*\).*|\1|p' | tail -n 1)
	case " $codes ,$code,$found" in
	*,,*) echo "0 there was no answer: $(printf '%s\n' "$said" | head -n 1)" ;;
	*" $code "*,1) echo 1 ;;
	*" $code "*) echo "0 the answer does not contain the text" ;;
	*) echo "0 the server answered $code" ;;
	esac
)
`

// condition returns the function for the condition of a step with its arguments, and what the step waits for.
func (s *Step) condition() (words []string, waitsFor string) {
	switch a, path := s.Args, s.Args.Text("path"); {
	case a.Has("port"):
		return []string{"port", fmt.Sprintf("%04X", a["port"])}, fmt.Sprintf("port %d", a["port"])
	case a.Has("contains"):
		return []string{"holds", path, a.Text("contains")}, fmt.Sprintf("%q in %s", a.Text("contains"), path)
	case a.Has("path") && a.IsAbsent():
		return []string{"gone", path}, path + " to disappear"
	case a.Has("path"):
		return []string{"path", path}, path
	case a.Has("url"):
		codes := "200"
		if a.Has("status_codes") {
			codes = strings.Trim(fmt.Sprint(a["status_codes"]), "[]")
		}
		return []string{"answers", a.Text("url"), codes, a.Text("body_contains"), flag(a.Flag("skip_tls_verify"), "1")}, a.Text("url")
	default:
		return []string{"check", a.Text("command")}, fmt.Sprintf("the check %q", a.Text("command"))
	}
}

// parseSatisfied is for a script that prints 1 if there is nothing to do. After 0, there can be a reason.
func parseSatisfied(_ *Step, out string) Reading {
	satisfied, reason, _ := strings.Cut(out, " ")
	return Reading{Exists: true, Values: Values{"satisfied": satisfied == "1"}, Unsatisfied: reason}
}

// applyWaitFor reads the condition again and again. If the connection is lost, the next reading makes a new one.
func applyWaitFor(ctx context.Context, h *Host, s *Step, _ Reading, _ Plan) (*Reading, error) {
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
		if err == nil && (r.Err != nil || r.Values["satisfied"] == true) {
			return &r, r.Err
		}
		if err == nil && r.Unsatisfied != "" {
			err = errors.New(r.Unsatisfied)
		}
		if ctx.Err() == nil {
			last = err
		}
		if pause(ctx, interval) == nil {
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

// pause returns an error if the context ends first.
func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
