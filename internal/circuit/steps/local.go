package steps

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
)

// runHere runs a script on this machine, as package remote does on another one. The script goes
// through a pipe of its own, so that no value is visible in the process list.
func runHere(ctx context.Context, s script, shell []string) (remote.Result, error) {
	if s.limit > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, s.limit, fmt.Errorf("%w: the script took longer than %v", remote.ErrTimeout, s.limit))
		defer cancel()
	}
	if strings.ContainsRune(s.text, 0) {
		return remote.Result{}, errors.New("the script contains a NUL byte")
	}
	text, feed, err := os.Pipe()
	if err != nil {
		return remote.Result{}, err
	}
	argv := append(slices.Clone(shell), "-c", `script=$(cat <&3); exec 3<&-; eval "$script"`)
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = s.input, &stdout, &stderr, []*os.File{text}
	// As on another host, a signal to the process group of tf-hosts must not end half of the script's processes.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.WaitDelay = time.Second // a daemon may keep stdout open
	err = cmd.Start()
	_ = text.Close()
	if err != nil {
		_ = feed.Close()
		return remote.Result{}, fmt.Errorf("starting %q: %w", argv[0], err)
	}
	fed := make(chan struct{})
	go func() {
		defer close(fed)
		_, _ = io.WriteString(feed, s.text) // if the shell has ended, its exit code explains it
		_ = feed.Close()
	}()
	err = cmd.Wait()
	<-fed
	res := remote.Result{Stdout: stdout.Bytes(), Stderr: stderr.Bytes(), Code: cmd.ProcessState.ExitCode()}
	if ctx.Err() != nil {
		return res, context.Cause(ctx)
	}
	if err != nil && !errors.As(err, new(*exec.ExitError)) && !errors.Is(err, exec.ErrWaitDelay) {
		return res, err
	}
	return res, nil
}
