package steps

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func rebootType() *Type {
	return &Type{
		Name: "reboot", runsPrograms: true, Acts: true,
		Doc: "Reboots the host when the step is new or its triggers change, and waits until the host is back. " +
			"It refuses a NixOS node of the setup, whose own reboots can roll back.",
		Attributes: []Attribute{
			triggersAttribute("When it changes, the host reboots again."),
			{Name: "timeout", Type: String, Default: "10m", Inert: true, check: checkDuration, Doc: "How long the reboot can take."},
			{Name: "only_if_required", Type: Bool, Default: false, Doc: "Reboot the host only if it reports that an upgrade needs a reboot."},
			{Name: "command", Type: String, Inert: true, Doc: "A command line for /bin/sh that reboots the host. Default systemctl reboot, or reboot without systemd."},
			{Name: "settle_command", Type: String, Inert: true, Doc: "A check for /bin/sh. The step waits until it exits with 0 after the reboot."},
			{Name: "boot_id", Type: String, Computed: true, Doc: "Identifies the current boot."},
		},
		predict: func(s *Step, computed Values) error {
			if s.isDue() {
				computed["boot_id"] = Unknown{}
			}
			return nil
		},
		lock: func(Values) string { return "reboot" },

		want: func(s *Step) (Wanted, error) {
			switch {
			case !s.Args.Flag("only_if_required"):
				return Wanted{Act: s.isDue()}, nil
			case s.Stateless || s.isDue():
				return Wanted{Values: Values{"required": false}}, nil
			}
			return Wanted{}, nil
		},
		observe: together(readBoot, func(_ *Step, out string) Reading {
			id, required, _ := strings.Cut(out, "\n")
			return Reading{Exists: true, Values: Values{"boot_id": id, "required": required == "yes"}}
		}),
		apply: applyReboot,
	}
}

var readBoot = "(" + remote.BootIDScript + ") || exit\n" + loadScript("reboot/read.sh")

var startReboot = "receipt\nlogin_environment\n" + withoutComments(remote.RestartScript)

func applyReboot(ctx context.Context, h *Host, s *Step, _ Reading, _ Plan) (*Reading, error) {
	if h.cfg.Dial == nil {
		return nil, fmt.Errorf("%w; reboot it by hand", remote.ErrOwnHost)
	}
	limit := time.Duration(s.seconds("timeout")) * time.Second
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	conn, err := h.connection(ctx)
	if err != nil {
		return nil, err
	}
	boot, err := conn.PrepareRestart(ctx, h.cfg.Become)
	if err != nil {
		return nil, fmt.Errorf("rebooting %q: %w", h.cfg.Name, err)
	}
	_, err = h.change(ctx, s, "start", change{script: startReboot, args: []string{s.Args.Text("command")}})
	if wentDown := errors.Is(err, remote.ErrLost) || errors.Is(err, errAnswer); err != nil && !wentDown {
		return nil, err
	}
	conn, err = conn.WaitForRestart(ctx, boot)
	h.mu.Lock()
	h.conn, h.dialErr = conn, nil
	h.mu.Unlock()
	if err != nil {
		return nil, fmt.Errorf("rebooting %q: the host did not come back within %v: %w", h.cfg.Name, limit, err)
	}
	after, err := h.readNow(ctx, s)
	if err != nil {
		return nil, err
	}
	return &after, h.awaitSettled(ctx, s)
}

// awaitSettled waits until settle_command succeeds.
func (h *Host) awaitSettled(ctx context.Context, s *Step) error {
	check := s.Args.Text("settle_command")
	for check != "" {
		b := newBatch()
		b.add(section{script: "login_environment\ntimeout 60 /bin/sh -c " + quote(check) + " 2>&1", raw: true})
		answers, _, err := b.run(ctx, h, script{limit: 2 * time.Minute, again: true})
		if err == nil && answers[0].code == 0 {
			return nil
		}
		if err == nil {
			err = fmt.Errorf("exit code %d: %s", answers[0].code, endOf(answers[0].out, 5))
		}
		if tfhosts.Sleep(ctx, 500*time.Millisecond) != nil {
			return fmt.Errorf("rebooting %q: the host is back, but settle_command fails: %w", h.cfg.Name, err)
		}
	}
	return nil
}
