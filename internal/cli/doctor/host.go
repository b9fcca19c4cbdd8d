package doctor

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/units"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/system"
)

// factsScript prints lines of the form "key value" and changes nothing.
//
//go:embed facts.sh
var factsScript string

// facts is the output of factsScript.
type facts struct {
	now          time.Time
	nixos        bool
	os           string
	daemon       string
	init, system string
	failed       []string
	openRecord   bool
	unchecked    bool
	// Free space in bytes; -1 if the directory does not exist.
	store, boot int64
}

func parseFacts(text string) (facts, error) {
	f := facts{store: -1, boot: -1}
	whole := false
	for line := range strings.Lines(text) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		number, err := strconv.ParseInt(value, 10, 64)
		switch key {
		case "now", "store", "boot":
			if err != nil {
				return f, fmt.Errorf("parsing the facts of the host: invalid value %.100q for %q", value, key)
			}
		}
		switch key {
		case "now":
			f.now = time.Unix(number, 0)
		case "nixos":
			f.nixos = true
		case "open_record":
			f.openRecord = true
		case "os":
			f.os = value
		case "daemon":
			f.daemon = value
		case "init":
			f.init = value
		case "system":
			f.system = value
		case "store":
			f.store = number << 10
		case "boot":
			f.boot = number << 10
		case "end":
			whole = true
		}
	}
	if !whole || f.now.IsZero() {
		return f, errors.New("parsing the facts of the host: the output is incomplete")
	}
	if seen, err := system.ParseUnits(host.Answer(text)); err == nil {
		f.failed = units.Judge(seen, units.DefaultLimits().Steady).Failed()
		f.unchecked = seen.Before != nil
	} else {
		f.system = "unknown"
	}
	return f, nil
}

// Least free space on a host.
const (
	storeWarn = 1 << 30
	bootWarn  = 50 << 20
)

// checkHost checks the host that conn leads to. user is the login.
func (n node) checkHost(ctx context.Context, conn *remote.Conn, user string) {
	becoming, cancel := n.limited(ctx)
	root := n.checkBecome(becoming, conn, user)
	cancel()
	asking, cancel := n.limited(ctx)
	defer cancel()
	cmd := host.Command(system.UnitFunctions + factsScript)
	cmd.Become, cmd.Timeout = root, n.Limit
	start := time.Now()
	answer, err := host.AnswerOf(conn.Run(asking, cmd))
	took := time.Since(start)
	if err != nil {
		err = fmt.Errorf("reading the facts of the host: %w", err)
	}
	var f facts
	if err == nil {
		f, err = parseFacts(string(answer))
	}
	if err != nil {
		n.add("system", Fail, err.Error(), "check whether commands work on the host: "+n.ssh("uptime"))
		return
	}
	// The output of date +%s is rounded down to the second, so half a second is missing on average.
	n.addSkew("clock", f.now.Add(time.Second/2), start.Add(took/2), "synchronise the clock of the host: "+n.sshRoot("timedatectl set-ntp true"))
	n.judge(f)
}

// checkBecome checks whether the login can become root.
func (n node) checkBecome(ctx context.Context, conn *remote.Conn, user string) bool {
	const check = "become"
	if user == "root" {
		n.add(check, OK, "not needed: tf-hosts logs in as root", "")
		return true
	}
	res, err := conn.Run(ctx, remote.Command{Script: `id -u`, Become: true, Timeout: n.Limit})
	if err == nil && (res.Code != 0 || strings.TrimSpace(string(res.Stdout)) != "0") {
		err = fmt.Errorf("%w: the command runs with user ID %.100q (exit code %d)", remote.ErrBecome, strings.TrimSpace(string(res.Stdout)), res.Code)
	}
	if err != nil {
		become := shellescape.QuoteCommand(conn.Target().Become.Command())
		n.add(check, Fail, err.Error(), "to test whether the user gets a root shell: "+n.ssh(become+" /bin/sh -c id"))
		return false
	}
	n.add(check, OK, user+" can become root", "")
	return true
}

// judge adds the results for the facts of a host.
func (n node) judge(f facts) {
	name := cmp.Or(f.os, "an unknown system")
	if f.nixos {
		n.add("system", OK, "NixOS ("+name+")", "")
	} else if n.installs {
		n.add("system", Warn, "not NixOS yet, but "+name, n.text(tfhosts.Advise("to erase its disks and install NixOS", tfhosts.Cmd("apply", "--on", n.name, "--install", n.name))))
		return
	} else {
		n.add("system", Fail, "not NixOS, but "+name, "install NixOS on the host first; or remove the node, and configure the host with a circuit")
	}
	if f.daemon != "" {
		n.add("nix", OK, f.daemon, "")
	} else {
		n.add("nix", Fail, "nix-daemon is not installed", "install Nix on the host, or check its PATH: "+n.ssh("command -v nix-daemon"))
	}
	n.addFree("store", f.store, storeWarn, "collect garbage: "+n.sshRoot("nix-collect-garbage --delete-older-than 30d"))
	if f.boot >= 0 {
		n.addFree("boot", f.boot, bootWarn, "keep fewer generations (boot.loader.*.configurationLimit), and see what fills /boot: "+n.sshRoot("du -sh /boot"))
	}
	if f.openRecord {
		n.add("activation", Warn, tfhosts.OpenRecordWarning, n.text(tfhosts.OpenRecordHint(n.name)))
	} else if f.unchecked {
		n.add("activation", Warn, "nobody has checked its services since its last change", n.text(tfhosts.Advise("check them", tfhosts.Cmd("apply", "--on", n.name))))
	}
	if f.init != "systemd" {
		n.add("units", Fail, fmt.Sprintf("PID 1 is %q, not systemd", f.init), "boot the host with systemd, which a deploy needs")
		return
	}
	switch f.system {
	case "running", "degraded": // systemd's own state misses crash loops, and counts health probes
		if len(f.failed) == 0 {
			n.add("units", OK, "running", "")
			return
		}
		n.add("units", Warn, "degraded; failed units: "+strings.Join(f.failed, ", "), "see why: "+n.sshRoot("systemctl status "+shellescape.QuoteCommand(tfhosts.UnitPatterns(f.failed))))
	case "initializing", "starting":
		n.add("units", Warn, "the host is still "+f.system, "see what it is waiting for: "+n.ssh("systemctl list-jobs"))
	default:
		n.add("units", Fail, fmt.Sprintf("the host is in the state %q", f.system), "see why: "+n.ssh("systemctl is-system-running; systemctl list-jobs"))
	}
}

func (n node) addFree(check string, free, warn int64, hint string) {
	switch {
	case free < 0:
		n.add(check, Fail, "/nix/store does not exist", "install Nix on the host")
	case free < warn:
		n.add(check, Warn, fmt.Sprintf("%s free, which is less than %s", humanize.IBytes(uint64(free)), humanize.IBytes(uint64(warn))), hint)
	default:
		n.add(check, OK, humanize.IBytes(uint64(free))+" free", "")
	}
}
