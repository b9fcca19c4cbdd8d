package remote

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
)

// maxShellStdin limits the standard input of a command in the persistent shell. There it is part of
// the program, which bash reads byte by byte. At this size, that takes about as long as a session of its own.
const maxShellStdin = 256 << 10

// persistentShell is a /bin/sh on the host that runs one command after the other. It needs a
// session and sudo once, and Run needs them for each command.
type persistentShell struct {
	turn   sync.Mutex // held while a command uses the shell
	stream *Stream
}

// RunInPersistentShell runs cmd like Run, but in a shell that stays open for the next command. Each
// command then takes one round trip, without a new session, sudo or start-up files.
//
// A command gets a session of its own if the shell is in use, if it wants its output while it
// runs, or if its input is large or contains a NUL byte. Stderr has no NUL bytes. A program
// that the script starts in the background must not keep stderr open.
func (c *Conn) RunInPersistentShell(ctx context.Context, cmd Command) (Result, error) {
	p := &c.shells[0]
	if cmd.Become {
		p = &c.shells[1]
	}
	short, err := cmd.hasShortInput()
	if err != nil {
		return Result{Code: -1}, fmt.Errorf("running a command on %q: reading its input: %w", c.target.label(), err)
	}
	if cmd.Stdout != nil || cmd.Stderr != nil || !short || !p.turn.TryLock() {
		return c.Run(ctx, cmd)
	}
	defer p.turn.Unlock()
	res, err := p.run(ctx, c, cmd)
	if err != nil {
		return res, fmt.Errorf("running a command on %q: %w", c.target.label(), err)
	}
	return res, nil
}

// hasShortInput reports whether the standard input fits into a program. It moves what it
// reads from Input to the end of Stdin.
func (cmd *Command) hasShortInput() (bool, error) {
	if cmd.Input != nil {
		begin, err := io.ReadAll(io.LimitReader(cmd.Input, maxShellStdin+1))
		if err != nil {
			return false, err
		}
		cmd.Stdin = append(bytes.Clone(cmd.Stdin), begin...)
		if len(begin) > maxShellStdin {
			return false, nil
		}
		cmd.Input = nil
	}
	return len(cmd.Stdin) <= maxShellStdin && bytes.IndexByte(cmd.Stdin, 0) < 0, nil
}

func (p *persistentShell) run(ctx context.Context, c *Conn, cmd Command) (Result, error) {
	failed := Result{Code: -1}
	ctx, cancel := c.withTimeout(ctx, cmd)
	defer cancel()
	var err error
	if p.stream == nil || p.stream.hasEnded() {
		if p.stream, err = c.openPersistentShell(ctx, cmd.Become); err != nil {
			return failed, err
		}
	}
	stdoutEnd, stderrEnd := newToken(), newToken()
	line, err := shellLine(cmd, &p.stream.sent, stdoutEnd, stderrEnd)
	if err != nil {
		return failed, err
	}
	s := p.stream
	type answer struct {
		res Result
		err error
	}
	answered := make(chan answer, 1)
	c.wg.Go(func() {
		res, err := s.runLine(line, stdoutEnd, stderrEnd, cmd.maxOutput())
		answered <- answer{res, err}
	})
	var got answer
	select {
	case got = <-answered:
	case <-ctx.Done():
		got = answer{failed, context.Cause(ctx)}
	}
	if errors.Is(got.err, errCannotUnpack) {
		s.sent = sentCode{isPlain: true}
		return p.run(ctx, c, cmd)
	}
	if got.err != nil {
		p.stream = nil
		c.wg.Go(func() { _ = s.Close() }) // a dead connection blocks it
		if ctx.Err() == nil {
			got.err = c.orLost(got.err)
		}
	}
	return got.res, got.err
}

func (c *Conn) openPersistentShell(ctx context.Context, become bool) (*Stream, error) {
	root, err := c.rootShell(ctx, become)
	if err != nil {
		return nil, err
	}
	if become {
		if spare := c.root.spare.Swap(nil); spare != nil && !spare.hasEnded() {
			return spare, nil
		}
	}
	return c.startShell(ctx, root)
}

// startShell starts a shell that stays open as long as the connection. ctx limits only its
// start.
func (c *Conn) startShell(ctx context.Context, root *rootShell) (*Stream, error) {
	line, err := programLine(Command{Script: "exec /bin/sh"}) // it reads commands from stdin
	if err != nil {
		return nil, err
	}
	if root == nil {
		line = "" // the first command can travel with the start, because there is no sudo to test
	}
	life, end := context.WithCancelCause(context.WithoutCancel(ctx))
	started := context.AfterFunc(ctx, func() { end(context.Cause(ctx)) })
	stream, err := c.start(life, ctx, line, nil, lastOutput(), root)
	if err == nil && !started() {
		_ = stream.Close()
		err = context.Cause(ctx)
	}
	if err != nil {
		end(err)
		return nil, err
	}
	return stream, nil
}

// closeIdleShell closes a persistent shell that nobody uses, and reports whether there was one. A
// host may allow only a few sessions (MaxSessions 1).
func (c *Conn) closeIdleShell() bool {
	if spare := c.root.spare.Swap(nil); spare != nil {
		_ = spare.Close()
		return true
	}
	for i := range c.shells {
		p := &c.shells[i]
		if !p.turn.TryLock() {
			continue
		}
		stream := p.stream
		p.stream = nil
		p.turn.Unlock()
		if stream != nil {
			_ = stream.Close()
			return true
		}
	}
	return false
}

// shellLine returns the line that runs cmd in the persistent shell. Stdout is printed directly, up
// to stdoutEnd. Stderr and the exit code follow on stdout, up to stderrEnd, because the order
// of two streams is not known.
func shellLine(cmd Command, sent *sentCode, stdoutEnd, stderrEnd token) (string, error) {
	args, err := setArgs(cmd)
	if err != nil {
		return "", err
	}
	script := sent.quote(cmd.Script+"\n", cmd.IsCode)
	input, noInput := "", " </dev/null" // dash ignores this redirection in front of the subshell
	if len(cmd.Stdin) > 0 {
		input, noInput = "printf %s "+sent.quote(string(cmd.Stdin), cmd.StdinIsCode)+" | ", ""
	}
	return "if " + sent.assign() + "; then exec 3>&1; __rest=$( { " + input + "( exec >&3 3>&-" + noInput + "; " + args +
		"; eval " + script + ` ); } 2>&1; printf '\n%s' "$?" ); else __rest=` + cannotUnpack + "; fi; " +
		stdoutEnd.announce() + `; printf '%s\n' "$__rest"; ` + stderrEnd.announce() + "; __rest=", nil
}

// runLine runs a line of shellLine and reads the answer.
func (s *Stream) runLine(line string, stdoutEnd, stderrEnd token, limit int) (Result, error) {
	failed := Result{Code: -1}
	if first := s.unstarted; first != "" {
		s.unstarted = ""
		if err := s.say(first.before(line), first, ErrShell); err != nil {
			return failed, err
		}
	} else if _, err := io.WriteString(s, line+"\n"); err != nil {
		return failed, fmt.Errorf("%w: %w", ErrLost, err)
	}
	stdout, err := s.readUpTo(stdoutEnd, limit)
	if err != nil {
		return failed, err
	}
	rest, err := s.readUpTo(stderrEnd, limit)
	if err != nil {
		return failed, err
	}
	rest = bytes.TrimSuffix(rest, []byte("\n"))
	if string(rest) == cannotUnpack && !s.sent.isPlain {
		return failed, errCannotUnpack
	}
	end := bytes.LastIndexByte(rest, '\n')
	code, err := strconv.Atoi(string(rest[end+1:]))
	if err != nil {
		return failed, fmt.Errorf("%w: got %.100q instead of an exit code", ErrShell, rest[end+1:])
	}
	return Result{Stdout: stdout, Stderr: rest[:max(end, 0)], Code: code}, nil
}

// readUpTo returns the stdout before the line of a token.
func (s *Stream) readUpTo(t token, limit int) ([]byte, error) {
	end := []byte(t + "\n")
	var text []byte
	for {
		part, err := s.stdout.ReadSlice('\n')
		text = append(text, part...)
		if before, ok := bytes.CutSuffix(text, end); ok {
			return before, nil
		}
		switch {
		case len(text) > limit+len(end):
			return nil, errOutput
		case err == nil, errors.Is(err, bufio.ErrBufferFull):
		default: // the host is going down, or somebody has killed the shell
			err := fmt.Errorf("%w: the shell on the host ended", ErrLost)
			if reason := strings.TrimSpace(lastLine(s.Stderr())); reason != "" {
				err = fmt.Errorf("%w: %s", err, reason)
			}
			return nil, err
		}
	}
}
