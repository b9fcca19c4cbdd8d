package nix

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// The numbers that Nix uses in the log format "internal-json".
const (
	activityTransfer = 101
	activityBuild    = 105
	activityDownload = 108
	resultLogLine    = 101

	levelError   = 0
	levelWarning = 1
	levelInfo    = 3
)

// buildProgress turns the log of a build into events.
type buildProgress struct {
	*Client
	// names has the name of the derivation of each build that has started.
	names map[int64]string
	// started and planned count builds and downloads, by their activity. listing is the one that Nix is listing.
	started, planned map[int]int
	listing          int
	// requests has a timer for each question to a cache.
	requests map[int64]*time.Timer
	// errors are the messages of Nix, in their order.
	errors []string
	// refusals are its messages about remote builders, and what ssh has printed. Nix goes on after them, and may then fail for another reason.
	refusals []string
}

// read handles a line of Nix, and returns the text for the log file.
func (p *buildProgress) read(line string) string {
	var e struct {
		Action, Msg string
		ID          int64
		Type, Level int
		Fields      []any
	}
	if text, ok := strings.CutPrefix(line, "@nix "); !ok || json.Unmarshal([]byte(text), &e) != nil {
		if builderRefuses.MatchString(line) {
			return p.message(levelError, line)
		}
		return line + "\n"
	}
	switch {
	case e.Action == "msg" && e.Level <= levelInfo:
		return p.message(e.Level, WithoutPages(WithoutColours(e.Msg)))
	case e.Action == "stop" && p.requests[e.ID] != nil:
		p.requests[e.ID].Stop()
	case len(e.Fields) == 0:
	case e.Action == "start" && e.Type == activityTransfer:
		if timer := p.warnOfSilence(fmt.Sprint(e.Fields[0])); timer != nil {
			p.requests[e.ID] = timer
		}
	case e.Action == "start" && (e.Type == activityBuild || e.Type == activityDownload):
		_, p.names[e.ID], _ = strings.Cut(strings.TrimSuffix(fmt.Sprint(e.Fields[0]), ".drv"), "-")
		p.started[e.Type]++
		verb, n := map[int]string{activityBuild: "building", activityDownload: "downloading"}[e.Type], p.started[e.Type]
		p.cfg.Events.Report("build", fmt.Sprintf("%s %d of %d: %s", verb, n, max(n, p.planned[e.Type]), p.names[e.ID]))
	case e.Action == "result" && e.Type == resultLogLine:
		text := p.names[e.ID] + "> " + WithoutColours(fmt.Sprint(e.Fields[0]))
		if p.ShowsBuildLogs() {
			p.cfg.Events.Report("build.log", text)
		}
		return text + "\n"
	}
	return ""
}

// message counts what Nix is going to do, records an error, or reports a warning, such as the one about a binary cache
// that the daemon does not trust.
func (p *buildProgress) message(level int, text string) string {
	switch {
	case builderRefuses.MatchString(text):
		p.addRefusal(strings.Join(strings.Fields(text), " "))
	case level == levelError && strings.HasPrefix(text, "error: "):
		p.errors = append(p.errors, strings.TrimPrefix(text, "error: "))
	case level <= levelWarning && strings.HasPrefix(text, "warning: ") && !expected.MatchString(text):
		p.warnOnce(strings.TrimPrefix(text, "warning: "))
	case strings.Contains(text, " will be built"):
		p.listing = activityBuild
	case strings.Contains(text, " will be fetched"):
		p.listing = activityDownload
	case strings.HasPrefix(text, "  /"):
		p.planned[p.listing]++
	default:
		p.listing = 0
	}
	return text + "\n"
}

var builderRefuses = regexp.MustCompile(`^(?:cannot build on '|ssh: |Host key verification failed|\S+: Permission denied \()`)

const whoseKeys = "a Nix daemon logs in to builders as root, with the SSH keys and known_hosts of root; to try that login: sudo ssh USER@BUILDER nix-store --version"

func (p *buildProgress) addRefusal(text string) {
	if !slices.Contains(p.refusals, text) { // Nix tries again for each derivation
		p.refusals = append(p.refusals, text)
	}
}

// ShowsBuildLogs reports whether the user has asked for the logs of builds, with -L.
func (c *Client) ShowsBuildLogs() bool { return c.options.given["--print-build-logs"] }

// WithoutColours removes the control sequences from the output of a builder.
func WithoutColours(text string) string { return colours.ReplaceAllString(text, "") }
