package nix

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// commandError is a tool that failed.
type commandError struct {
	tool   string
	stderr string
	// text is the part of stderr for the user, and log is the line that names the file with all of it.
	text, log string
	err       error
}

func (e *commandError) Error() string {
	return e.tool + ": " + cmp.Or(e.text, e.err.Error()) + e.log
}

func (e *commandError) Unwrap() error { return e.err }

// mostLogs is how many runs keep their logs.
const mostLogs = 20

// writeLog adds the output of a tool to the log of this run, and returns a line for an error that names the log.
// Only the user can read it, because Nix quotes source files, which can contain secrets. So can the arguments.
func (c *Client) writeLog(tool, stderr string) string {
	if c.cfg.LogDir == "" || tool == "git" || strings.Count(stderr, "\n") < 2 { // the error has all of one line
		return ""
	}
	c.logMu.Lock()
	defer c.logMu.Unlock()
	var file *os.File
	err := os.MkdirAll(c.cfg.LogDir, 0o700)
	if c.log != "" {
		file, err = os.OpenFile(c.log, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
	} else if err == nil {
		prune(c.cfg.LogDir, mostLogs-1)
		file, err = os.CreateTemp(c.cfg.LogDir, time.Now().Format("20060102-150405-*.log"))
	}
	if err == nil {
		c.log = file.Name()
		_, err = fmt.Fprintf(file, "--- %s\n%s", tool, tfhosts.Printable(stderr))
		err = errors.Join(err, file.Close())
	}
	if err != nil {
		return fmt.Sprintf("\nthe output of Nix could not be saved: %v", err)
	}
	return "\nfull log: " + c.log
}

const secretName = `(?i:text|pass(?:word|wd|phrase)?|secret|token|key|psk)`

var (
	// sourceLine matches a line of source code in an error, or its caret.
	sourceLine = regexp.MustCompile(`^ {8,}\d*\|( |$)`)
	// secretString matches a string in such a line that may be a secret, as the text of a colmena key is.
	secretString = regexp.MustCompile(`(` + secretName + `"? *= *(?:"|''))((?:[^"\\]|\\.)*)`)
	// secretVariable matches DB_PASSWORD=… in a string of several lines.
	secretVariable = regexp.MustCompile(`(` + secretName + `=)([^"]*)`)
	// aboutTrace matches what Nix prints about its trace.
	aboutTrace = regexp.MustCompile(`^ *\((use '--show-trace'|stack trace truncated|\d+ duplicate frames)`)
	// frameFile matches a file in a frame. The group is set if it is in the store.
	frameFile = regexp.MustCompile("[ '\"`](/nix/store)?/[^ ]")
	// position matches a frame of the evaluator itself, which is not a remark of a library.
	position = regexp.MustCompile(` at [/«<]|^from call site|^while calling the '|^while evaluating the \w+ argument passed to `)
)

// IsSourceLine reports whether a line of an error quotes a Nix file, or has the caret below such a line.
func IsSourceLine(line string) bool { return sourceLine.MatchString(line) }

// frame is a part of a trace: where it happened in one line, and the source lines of that place.
type frame struct {
	place  string
	source []string
}

// parseError returns the message of the last error in the output of a tool, and the frames of its trace, the innermost
// first. Nix 2.8 prints the trace after the message. Newer versions print it before, with the innermost frame last.
func parseError(stderr string) (message []string, frames []frame) {
	i := strings.LastIndex("\n"+stderr, "\nerror:")
	if i < 0 {
		return tfhosts.LastLines(strings.TrimSpace(stderr), 20), nil
	}
	text := strings.TrimSpace(strings.TrimPrefix(stderr[i:], "error:"))
	traceFirst := strings.HasPrefix(text, "…")
	trace, text, found := strings.Cut(text, "\n       error:")
	if !traceFirst || !found {
		text, trace, _ = strings.Cut(strings.TrimPrefix(stderr[i:], "error:"), "\n       … ")
	}
	for part := range strings.SplitSeq(strings.TrimPrefix(trace, "… "), "\n       … ") {
		var words, source []string
		for _, line := range shownLines(part) {
			if IsSourceLine(line) {
				source = append(source, line)
			} else {
				words = append(words, strings.Fields(line)...)
			}
		}
		if len(words) > 0 {
			frames = append(frames, frame{strings.TrimSuffix(strings.Join(words, " "), ":"), source})
		}
	}
	if traceFirst {
		slices.Reverse(frames)
	}
	return append(shownLines(text), causesBefore(stderr[:i])...), frames
}

// hideValues replaces the second group of each match with stars.
func hideValues(setting *regexp.Regexp, line string) string {
	return setting.ReplaceAllStringFunc(line, func(match string) string {
		m := setting.FindStringSubmatch(match)
		return m[1] + strings.Repeat("*", len(m[2]))
	})
}

// shownLines returns the lines of a message that have a content. In source lines, stars replace what may be a secret.
func shownLines(text string) (lines []string) {
	for line := range strings.SplitSeq(strings.TrimSpace(text), "\n") {
		if IsSourceLine(line) {
			line = hideValues(secretVariable, hideValues(secretString, line))
		}
		if strings.TrimSpace(line) != "" && !aboutTrace.MatchString(line) {
			lines = append(lines, tfhosts.ShortLine(line))
		}
	}
	return lines
}

// causesBefore returns the earlier errors in the output of Nix, and what its programs have printed. For an input that cannot be fetched,
// Nix itself only reports that git has failed.
func causesBefore(output string) []string {
	var causes []string
	for line := range strings.Lines(output) {
		isOfNix := messageStart.MatchString(line) && !strings.HasPrefix(line, "error") || strings.HasPrefix(line, " ")
		if line = strings.TrimSpace(line); !isOfNix && line != "" && !slices.Contains(causes, line) {
			causes = append(causes, line)
		}
	}
	return tfhosts.LastLines(strings.Join(causes, "\n"), 8)
}

// errorText returns the reason in the output of a tool that failed, and where it happened: the innermost frames in the
// user's files, and the innermost remarks of the module system, which have no position. whole keeps everything.
func errorText(stderr string, whole bool) string {
	const mostLines, mostFrames = 20, 3
	lines, frames := parseError(WithoutPages(stderr))
	if more := len(lines) - mostLines; more > 0 && !whole {
		lines = append(lines[:mostLines], "("+english.Plural(more, "more line", "")+"; --show-trace shows everything)")
	}
	named, count := slices.ContainsFunc(lines, frameFile.MatchString), map[string]int{}
	for _, f := range frames {
		kind := "library"
		if slices.ContainsFunc(frameFile.FindAllStringSubmatch(f.place, -1), func(m []string) bool { return m[1] == "" }) {
			kind = "user"
		} else if !position.MatchString(f.place) {
			kind = "remark"
		}
		if line := "… " + f.place; whole || kind != "library" && count[kind] < mostFrames && !slices.Contains(lines, line) {
			lines = append(lines, line)
			count[kind]++
			if whole || kind == "user" && !slices.ContainsFunc(lines, IsSourceLine) {
				lines = append(lines, f.source...)
			}
		}
	}
	// The files of mkSetup are in the store, like those of a library.
	i := slices.IndexFunc(frames, func(f frame) bool { return frameFile.MatchString(f.place) })
	hasPlace := whole || named || count["user"] > 0
	if i >= 0 && !hasPlace && !slices.Contains(lines, "… "+frames[i].place) {
		lines = append(lines, "… "+frames[i].place)
	}
	return strings.Join(lines, "\n")
}

// JoinFailures returns the errors of the evaluations of nodes. Nodes that share modules often fail for the same reason,
// which is then reported once. describe names a node that fails alone.
func JoinFailures(failures map[string]error, describe func(node string) string) error {
	reason := func(name string) string { return withoutSourceHashes(failures[name].Error()) }
	var errs []error
	for _, names := range tfhosts.GroupBy(tfhosts.SortedNames(failures), reason) {
		first := names[0]
		if len(names) == 1 {
			errs = append(errs, fmt.Errorf("evaluating %s: %w", describe(first), failures[first]))
		} else {
			errs = append(errs, fmt.Errorf("evaluating %q and %s: %w", first, english.Plural(len(names)-1, "other node", ""), failures[first]))
		}
	}
	return errors.Join(errs...)
}

var mistakeInCode = regexp.MustCompile("syntax error|undefined variable|already defined|The option `.*' does not exist")

// IsMistakeInCode reports whether an evaluation would fail with any data, as it does after a syntax error.
func IsMistakeInCode(err error) bool { return mistakeInCode.MatchString(err.Error()) }

var missingAttribute = regexp.MustCompile(`attribute '"?([^'"]+)"?' missing`)

// MissingAttribute returns the attribute whose lack has failed an evaluation, or "".
func MissingAttribute(err error) string {
	if m := missingAttribute.FindStringSubmatch(err.Error()); m != nil {
		return m[1]
	}
	return ""
}

var missingSystem = regexp.MustCompile(`nix: there is no '`)

// IsMissingSystem reports whether an evaluation has failed because its flake or file lacks the system; see identitiesExpr.
func IsMissingSystem(err error) bool { return missingSystem.MatchString(err.Error()) }

var notFetched = regexp.MustCompile(`unable to download|Could not read from remote repository|program 'git' failed|Failed to fetch git repository`)

// HintOfMachine returns what to do about a failure of Nix that this machine or its network has caused, and nil for other failures.
func HintOfMachine(err error) tfhosts.Hint {
	switch text := err.Error(); {
	case strings.Contains(text, "cannot connect to socket at"), strings.Contains(text, "could not connect to any lix socket"):
		return tfhosts.Advise("the Nix daemon does not answer on this machine", tfhosts.Shell("systemctl start nix-daemon.socket"))
	case strings.Contains(text, "No space left on device"), strings.Contains(text, "database or disk is full"):
		return tfhosts.Advise("a disk is full; to free space in the Nix store of this machine", tfhosts.Shell("nix-collect-garbage"))
	case strings.Contains(text, "cannot open connection to remote store 'daemon'"), strings.Contains(text, "not allowed to connect to the Nix daemon"):
		return tfhosts.Say("the Nix daemon of this machine refuses the connection; add your user to allowed-users in nix.conf, or to nix.settings.allowed-users")
	case cacheFailure.MatchString(text):
		return HintOfCache(text)
	case notFetched.MatchString(text):
		return tfhosts.Say("a download has failed; check its address, your network and your login there, then run the same command again")
	}
	return nil
}
