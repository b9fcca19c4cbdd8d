package remote

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/trust"
)

// noHost is a host that no OpenSSH configuration names.
const noHost = "tf-hosts.invalid"

// CheckOpenSSH returns an error if no OpenSSH configuration can be read: there is no ssh
// client, or the user has no entry in passwd. Then only the target and its ssh_opts count.
func (p *Pool) CheckOpenSSH(ctx context.Context) error {
	_, err := p.askSSH(ctx, "-F", "none", "--", noHost)
	return err
}

// withOpenSSHConfig returns the options that ssh would use for a host: the given ones and
// those of the OpenSSH configuration, without the defaults of ssh.
func (p *Pool) withOpenSSHConfig(ctx context.Context, host, login string, options []option) ([]option, error) {
	file := p.cfg.ConfigFile
	defaults, err := p.askSSH(ctx, "-F", "none", "--", noHost)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil && file != "":
		return nil, &OptionError{Where: file, Reason: err.Error()}
	case err != nil:
		p.warnUnusedConfig(err)
		return options, nil
	}
	var args []string
	if file != "" { // ssh checks the owner of the other files itself
		if err := trust.Check(file); err != nil {
			return nil, &OptionError{Where: file, Reason: err.Error()}
		}
		args = append(args, "-F", file)
	}
	if login != "" {
		args = append(args, "-l", login)
	}
	for _, o := range options {
		args = append(args, "-o", o.text)
	}
	values, err := p.askSSH(ctx, append(args, "--", host)...)
	if err != nil {
		return nil, &OptionError{Where: whereConfig, Reason: err.Error()}
	}
	options = nil
	for _, key := range slices.Sorted(maps.Keys(values)) {
		if slices.Equal(values[key], defaults[key]) {
			continue
		}
		for _, value := range values[key] {
			o := option{name: key, key: key, words: []string{value}, where: whereConfig}
			switch key {
			case "userknownhostsfile", "globalknownhostsfile":
				o.words = splitPaths(escapeTokens(value))
			case "revokedhostkeys":
				o.words = splitPaths(value)
			case "hostname", "identityagent": // ssh has already replaced the tokens
				o.words[0] = escapeTokens(value)
			}
			options = append(options, o)
		}
	}
	return options, nil
}

// splitPaths splits a list of files. "ssh -G" prints it without quotes, so a word that does
// not begin a path belongs to the path before it.
func splitPaths(value string) []string {
	var paths []string
	for word := range strings.SplitSeq(value, " ") {
		if last := len(paths) - 1; last >= 0 && !strings.HasPrefix(word, "/") && !strings.HasPrefix(word, "~") {
			paths[last] += " " + word
		} else {
			paths = append(paths, word)
		}
	}
	return paths
}

// askSSH returns what "ssh -G" prints, by keyword. It runs once for the same arguments,
// because a "Match exec" may be slow and many hosts can share a jump host.
func (p *Pool) askSSH(ctx context.Context, args ...string) (map[string][]string, error) {
	key := strings.Join(args, "\x00")
	p.mu.Lock()
	answer := p.answers[key]
	if answer == nil {
		answer = startShared(p, func(ctx context.Context) (map[string][]string, error) {
			leave, err := p.cfg.Logins.enter(ctx, 1)
			if err != nil {
				return nil, err
			}
			defer leave()
			return runSSH(ctx, args)
		})
		p.answers[key] = answer
	}
	p.mu.Unlock()
	return answer.wait(ctx)
}

func runSSH(ctx context.Context, args []string) (map[string][]string, error) {
	const limit = 30 * time.Second
	ctx, cancel := context.WithTimeoutCause(ctx, limit, timeoutError(limit))
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "ssh", append([]string{"-G", "-T"}, args...)...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // tf-hosts handles an interrupt at the terminal
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	err := cmd.Run()
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("running ssh -G: %w", context.Cause(ctx))
	case err != nil && stderr.Len() > 0:
		return nil, fmt.Errorf("running ssh -G: %s", strings.ReplaceAll(strings.TrimSpace(stderr.String()), "\n", "; "))
	case err != nil:
		return nil, fmt.Errorf("running ssh -G: %w", err)
	}
	values := make(map[string][]string)
	for line := range strings.Lines(stdout.String()) {
		key, value, _ := strings.Cut(strings.TrimRight(line, "\r\n"), " ")
		values[key] = append(values[key], value)
	}
	return values, nil
}

// warnUnusedConfig reports once that the user's OpenSSH configuration has no effect.
func (p *Pool) warnUnusedConfig(why error) {
	file := filepath.Join(p.account().home, ".ssh", "config")
	if _, err := os.Stat(file); err != nil {
		return
	}
	p.warnOnce.Do(func() {
		p.emit(tfhosts.EventWarning, "", "connect.config", fmt.Sprintf("%s is not used: %v", file, why))
	})
}
