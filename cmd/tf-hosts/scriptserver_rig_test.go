package main

import (
	"bufio"
	"compress/gzip"
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"
	"mvdan.cc/sh/v3/syntax"

	"fediversity.eu/tf-hosts/internal/remote"
)

// scriptServer is an SSH server that hands each script of tf-hosts to a function. It copies what sshd and /bin/sh do with the
// lines of programLine and shellLine in internal/remote.
type scriptServer struct {
	// answer returns the output of a script. Its error cuts the connection, as a reboot does.
	answer func(cmd remote.Command) (remote.Result, error)

	port    int
	hostKey string
	// received has all that the server was sent.
	received watched
}

// start serves until the end of the test.
func (s *scriptServer) start(t testing.TB) {
	t.Helper()
	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	signer, err := ssh.NewSignerFromKey(private)
	if err != nil {
		t.Fatal(err)
	}
	config := &ssh.ServerConfig{NoClientAuth: true}
	config.AddHostKey(signer)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.port, s.hostKey = listener.Addr().(*net.TCPAddr).Port, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(signer.PublicKey())))
	var running sync.WaitGroup
	running.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			running.Go(func() { s.serve(t.Context(), conn, config) })
		}
	})
	t.Cleanup(func() {
		if err := listener.Close(); err != nil {
			t.Error(err)
		}
		running.Wait()
	})
}

func (s *scriptServer) serve(ctx context.Context, conn net.Conn, config *ssh.ServerConfig) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, channels, requests, err := ssh.NewServerConn(conn, config)
	if err != nil {
		return // the client reports it
	}
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { ssh.DiscardRequests(requests) })
	for opened := range channels {
		running.Go(func() {
			if err := s.session(opened); err != nil && !errors.Is(err, io.EOF) {
				conn.Close()
			}
		})
	}
}

func (s *scriptServer) session(opened ssh.NewChannel) error {
	channel, requests, err := opened.Accept()
	if err != nil {
		return err
	}
	defer channel.Close()
	for request := range requests {
		var exec struct{ Command string }
		isExec := request.Type == "exec" && ssh.Unmarshal(request.Payload, &exec) == nil
		if err := request.Reply(isExec, nil); err != nil {
			return err
		}
		if !isExec {
			continue
		}
		code, err := s.run(exec.Command, bufio.NewReader(io.TeeReader(channel, &s.received)), channel)
		if err == nil {
			_, err = channel.SendRequest("exit-status", false, ssh.Marshal(struct{ Code uint32 }{uint32(code)}))
		}
		return err
	}
	return nil
}

// run serves the command of a session, and returns its exit code. Only an installer has another command than /bin/sh.
func (s *scriptServer) run(command string, in *bufio.Reader, out ssh.Channel) (code int, err error) {
	cmd := remote.Command{Script: command}
	variables := map[string]string{}
	for isFirst := true; command == "/bin/sh"; isFirst = false {
		line, err := readShellLine(in, variables)
		if err != nil {
			return 0, err
		}
		if isFirst {
			if err := writeOutput(out, []byte(line.tokens[0]+"\n"), []byte(line.tokens[1]+"\n")); err != nil {
				return 0, err
			}
			line.tokens = line.tokens[2:]
		}
		if len(line.tokens) > 0 {
			if err := s.answerInPersistentShell(line, out); err != nil {
				return 0, err
			}
		} else if line.cmd.Script != "exec /bin/sh\n" {
			cmd = line.cmd
			break
		}
	}
	if cmd.Stdin, err = io.ReadAll(in); err != nil {
		return 0, err
	}
	res, err := s.answer(cmd)
	if err != nil {
		return 0, err
	}
	return res.Code, writeOutput(out, res.Stdout, res.Stderr)
}

func writeOutput(out ssh.Channel, stdout, stderr []byte) error {
	_, err := out.Write(stdout)
	if err == nil {
		_, err = out.Stderr().Write(stderr)
	}
	return err
}

func (s *scriptServer) answerInPersistentShell(line shellLine, out io.Writer) error {
	res, err := s.answer(line.cmd)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "%s%s\n%s\n%d\n%s\n", res.Stdout, line.tokens[0], res.Stderr, res.Code, line.tokens[1])
	return err
}

// escapedQuote is how shellescape writes a single quote.
const escapedQuote = `'"'"'`

// shellLine is what one line makes a shell do.
type shellLine struct {
	cmd remote.Command
	// tokens are printed in pairs: one at the start of a session, and one after each command of a persistent shell.
	tokens []string
}

// readShellLine reads one line of a shell that has these variables, and sets those that the line assigns.
func readShellLine(in *bufio.Reader, variables map[string]string) (line shellLine, err error) {
	var text strings.Builder
	for quotes := 0; text.Len() == 0 || quotes%2 == 1; {
		part, err := in.ReadString('\n')
		if err != nil {
			return line, err
		}
		text.WriteString(part)
		quotes += strings.Count(strings.ReplaceAll(part, escapedQuote, ""), "'")
	}
	plain, err := unpackCode(text.String())
	if err != nil {
		return line, err
	}
	file, err := syntax.NewParser().Parse(strings.NewReader(plain), "")
	if err != nil {
		return line, err
	}
	syntax.Walk(file, func(node syntax.Node) bool {
		call, isCall := node.(*syntax.CallExpr)
		if !isCall {
			return true
		}
		for _, assign := range call.Assigns {
			if assign.Name.Value != "__rest" {
				variables[assign.Name.Value] = expanded(variables, assign.Value)[0]
			}
		}
		switch w := expanded(variables, call.Args...); {
		case len(w) >= 2 && w[0] == "set":
			line.cmd.Args = w[2:]
		case len(w) == 2 && w[0] == "eval":
			line.cmd.Script = w[1]
		case len(w) == 3 && w[0] == "printf" && w[1] == "%s":
			line.cmd.Stdin = []byte(w[2])
		case len(w) == 4 && w[0] == "printf":
			line.tokens = append(line.tokens, w[2]+w[3])
		}
		return true
	})
	if len(line.tokens) != 2 && len(line.tokens) != 4 {
		return line, fmt.Errorf("a line has the tokens %q", line.tokens)
	}
	return line, nil
}

// unpackCode replaces the command that unpacks compressed code with that code.
func unpackCode(line string) (string, error) {
	before, rest, isPacked := strings.Cut(line, "__rest=$(printf %s ")
	if !isPacked {
		return line, nil
	}
	packed, after, _ := strings.Cut(rest, ` | base64 -d | gzip -d) && eval "$__rest"`)
	r, err := gzip.NewReader(base64.NewDecoder(base64.StdEncoding, strings.NewReader(packed)))
	if err != nil {
		return "", err
	}
	code, err := io.ReadAll(r)
	return before + string(code) + ":" + after, err
}

// expanded returns the text of words that have only quotes and variables.
func expanded(variables map[string]string, words ...*syntax.Word) (texts []string) {
	for _, word := range words {
		var text strings.Builder
		syntax.Walk(word, func(node syntax.Node) bool {
			switch part := node.(type) {
			case *syntax.ParamExp:
				text.WriteString(variables[part.Param.Value])
				return false
			case *syntax.Lit:
				text.WriteString(part.Value)
			case *syntax.SglQuoted:
				text.WriteString(part.Value)
			}
			return true
		})
		texts = append(texts, text.String())
	}
	return texts
}
