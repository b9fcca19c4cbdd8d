package fleettest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	qemu              = "qemu-system-x86_64"
	firmware          = "/usr/share/OVMF/OVMF_CODE_4M.fd"
	firmwareVariables = "/usr/share/OVMF/OVMF_VARS_4M.fd"
	// vmBootLimit allows for several boots in an emulator on an overloaded machine.
	vmBootLimit = 10 * time.Minute
)

// qemuCommand returns the command for a machine with the disk in dir and the console on stdout. It ends
// when the machine restarts, because later boots in one process are much slower. With cache=unsafe, all that
// the machine has synced survives the end of QEMU, though not a crash of this machine.
func qemuCommand(loader Loader, dir string) []string {
	argv := []string{
		qemu, "-accel", "tcg", "-machine", "q35,smm=off,sata=off,smbus=off,i8042=off", "-cpu", "qemu64,+rdrand", "-m", "640",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio",
		"-drive", "if=none,id=disk,format=qcow2,cache=unsafe,file=" + filepath.Join(dir, "disk"),
		"-device", "virtio-blk-pci,drive=disk,addr=1",
	}
	if loader == SystemdBoot {
		argv = append(argv, "-drive", "if=pflash,format=raw,readonly=on,file="+firmware,
			"-drive", "if=pflash,format=raw,cache=unsafe,file="+filepath.Join(dir, "variables"))
	}
	return argv
}

// createVM creates the disk and the network of a virtual machine, and boots it.
func (h *Host) createVM(ctx context.Context) error {
	if err := copyDisk(ctx, filepath.Join(h.image.disk, "disk"), "qcow2", filepath.Join(h.image.disk, "variables"), h.dir); err != nil {
		return err
	}
	for _, argv := range [][]string{
		{"tar", "-cf", filepath.Join(h.dir, "files.tar"), "-C", filepath.Join(h.dir, "upper"), "etc", "root/.ssh"},
		{"truncate", "--size=16M", filepath.Join(h.dir, "volume")},
		{"ip", "tuntap", "add", h.net.Link, "mode", "tap", "vnet_hdr"},
		{"ip", "link", "set", h.net.Link, "master", h.fleet.bridge, "up"},
	} {
		if _, err := command(ctx, argv...); err != nil {
			return err
		}
	}
	if err := h.start(ctx); err != nil {
		return err
	}
	return h.addUsers(ctx)
}

// powerOn starts one boot of a virtual machine. The caller holds h.mu.
func (h *Host) powerOn() error {
	if h.closing {
		return errors.New("the fleet is closing")
	}
	console, err := os.OpenFile(h.consoleFile(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer func() { _ = console.Close() }() // QEMU has its own copy
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, 0)
	if err != nil {
		return err
	}
	ours, theirs := os.NewFile(uintptr(fds[0]), "agent"), os.NewFile(uintptr(fds[1]), "agent")
	defer func() { _ = theirs.Close() }()
	argv := append(qemuCommand(h.cfg.VM, h.dir),
		"-netdev", "tap,id=net,script=no,downscript=no,ifname="+h.net.Link,
		"-device", fmt.Sprintf("virtio-net-pci,netdev=net,romfile=,mac=02:77:02:00:%02x:%02x", h.fleet.subnet, h.index+11),
		"-chardev", "socket,id=agent,fd=3", "-device", "virtio-serial-pci,max_ports=2", "-device", "virtserialport,chardev=agent,nr=1",
		"-fw_cfg", "name=opt/tf-hosts,file="+filepath.Join(h.dir, "files.tar"))
	if h.cfg.Volume {
		argv = append(argv, "-drive", "if=none,id=volume,format=raw,cache=unsafe,file="+filepath.Join(h.dir, "volume"), "-device", "virtio-blk-pci,drive=volume")
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = console, console, []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	h.note(fmt.Sprintf("boot %d", h.boots+1))
	if err := cmd.Start(); err != nil {
		return errors.Join(err, ours.Close())
	}
	h.boots++
	gone, a := make(chan struct{}), &agent{port: ours, waiting: make(map[int]chan answer)}
	h.process, h.gone, h.agent, h.init = cmd, gone, a, cmd.Process.Pid
	h.fleet.wg.Go(func() {
		a.listen()
		h.watchVM(cmd, gone)
	})
	return h.recordProcesses(cmd.Process.Pid)
}

// watchVM waits until a boot ends, and starts the next one if the machine has restarted.
func (h *Host) watchVM(cmd *exec.Cmd, gone chan struct{}) {
	err := cmd.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	close(gone)
	console, _ := h.Console() // without it, a power-off counts as a restart
	if err != nil || h.init == 0 || h.closing || strings.HasSuffix(strings.TrimSpace(console), "reboot: Power down") {
		h.init = 0
		return
	}
	if err := h.powerOn(); err != nil {
		h.note("starting again after a reboot: " + err.Error())
	}
}

// waitVM waits until a virtual machine has finished its boot number n, or a later one if that fails.
func (h *Host) waitVM(ctx context.Context, n int) error {
	ctx, cancel := context.WithTimeout(ctx, vmBootLimit)
	defer cancel()
	err := poll(ctx, vmBootLimit, fmt.Sprintf("boot %d of host %q", n, h.Name), func() (bool, error) {
		if h.initPID() == 0 {
			return false, errEnded
		}
		if h.Boots() < n {
			return false, nil
		}
		state, _ := h.Exec(ctx, "systemctl", "is-system-running", "--wait") // it fails if the boot ends
		return state == "running\n" || state == "degraded\n", nil
	})
	if err != nil {
		return h.bootError(err)
	}
	return nil
}

// PowerOn starts a virtual machine that is down, and does not wait for its boot.
func (h *Host) PowerOn() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.gone != nil && !isClosed(h.gone) {
		return fmt.Errorf("starting host %q: it runs", h.Name)
	}
	return h.powerOn()
}

// PowerCut stops a virtual machine at once. It loses what it has not synced.
func (h *Host) PowerCut(ctx context.Context) error {
	h.mu.Lock()
	cmd, gone := h.process, h.gone
	h.init = 0
	h.mu.Unlock()
	if err := cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cutting the power of host %q: %w", h.Name, err)
	}
	select {
	case <-gone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("cutting the power of host %q: %w", h.Name, ctx.Err())
	}
}

// ConsoleOfBoot returns what a virtual machine has written to its console in its boot number n.
func (h *Host) ConsoleOfBoot(n int) (string, error) {
	console, err := h.Console()
	_, console, _ = strings.Cut(console, fmt.Sprintf("\nfleettest: boot %d\n", n))
	console, _, _ = strings.Cut(console, "\nfleettest: boot ")
	return console, err
}

// WaitConsole returns when a virtual machine has written text to its console in its boot number n.
func (h *Host) WaitConsole(ctx context.Context, n int, text string) error {
	return poll(ctx, vmBootLimit, fmt.Sprintf("%q in boot %d of host %q", text, n, h.Name), func() (bool, error) {
		over := h.Boots() > n
		console, err := h.ConsoleOfBoot(n)
		if err != nil || strings.Contains(console, text) {
			return true, err
		}
		if over {
			return false, fmt.Errorf("boot %d of host %q has ended without %q", n, h.Name, text)
		}
		return false, nil
	})
}

// plainConsole removes the escape sequences with which firmware and boot loaders draw their menus.
func plainConsole(console string) string {
	return regexp.MustCompile(`\x1b(\[[0-9;=?!]*[A-Za-z]|[A-Za-z])|\r`).ReplaceAllString(console, "")
}

// agent is the connection to vm/agent.pl during one boot.
type agent struct {
	port    *os.File
	writing sync.Mutex

	mu      sync.Mutex
	last    int
	waiting map[int]chan answer // nil after the boot
}

type answer struct {
	code           int
	stdout, stderr string
}

// listen passes on the answers of the agent until QEMU ends.
func (a *agent) listen() {
	r := bufio.NewReader(a.port)
	for {
		var id, code, stdout, stderr int
		if _, err := fmt.Fscanln(r, &id, &code, &stdout, &stderr); err != nil {
			break
		}
		data := make([]byte, stdout+stderr)
		if _, err := io.ReadFull(r, data); err != nil {
			break
		}
		a.mu.Lock()
		a.waiting[id] <- answer{code, string(data[:stdout]), string(data[stdout:])}
		delete(a.waiting, id)
		a.mu.Unlock()
	}
	_ = a.port.Close()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, c := range a.waiting {
		close(c)
	}
	a.waiting = nil
}

// run runs a command. Early in a boot, it first waits for the agent.
func (a *agent) run(ctx context.Context, stdin string, argv []string) (string, error) {
	errDown := fmt.Errorf("running %q: the host is down", argv)
	c := make(chan answer, 1)
	a.mu.Lock()
	if a.waiting == nil {
		a.mu.Unlock()
		return "", errDown
	}
	a.last++
	id := a.last
	a.waiting[id] = c
	a.mu.Unlock()

	words := strings.Join(argv, "\x00") + "\x00"
	a.writing.Lock()
	_, err := fmt.Fprintf(a.port, "%d %d %d\n%s%s", id, len(words), len(stdin), words, stdin)
	a.writing.Unlock()
	if err != nil {
		return "", errDown
	}
	select {
	case <-ctx.Done():
		return "", fmt.Errorf("running %q: %w", argv, ctx.Err())
	case got, ok := <-c:
		switch {
		case !ok:
			return "", errDown
		case got.code != 0:
			return got.stdout, &CommandError{Argv: argv, Code: got.code, Stderr: got.stderr, Err: fmt.Errorf("exit status %d", got.code)}
		}
		return got.stdout, nil
	}
}
