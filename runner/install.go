package runner

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/host"
	"fediversity.eu/tf-hosts/runner/install"
	"fediversity.eu/tf-hosts/runner/system"
)

// installIfNeeded installs NixOS on a host that does not have it, or continues an installation that was interrupted. Unless it
// reports that the deploy is done, the host is connected and is an installed NixOS.
func (r *Runner) installIfNeeded(ctx context.Context, h *host.Host, req Request, want system.Wanted, v *tfhosts.Verdict) (done bool, _ error) {
	own, err := remote.TargetOf(h.Name, h.Node, h.Settings)
	if err != nil {
		return true, err
	}
	facts, err := install.Find(ctx, h, own, h.Limits.Connect)
	switch {
	case err != nil:
		return true, err
	case facts.Installed():
		if facts.Stranger != nil {
			h.Node = req.Node // for the hint
		}
		return facts.Stranger != nil, facts.Stranger
	case want.Goal == system.DryActivate || want.Goal == system.Test:
		return true, refuseInstall("NixOS is not installed on the host yet", "apply first")
	}
	if facts.Layout == "" { // before the evaluation, which takes a while
		if err := mayErase(ctx, h, req, facts); err != nil {
			return true, err
		}
	}
	job, err := r.prepareInstall(ctx, h, want)
	if err != nil {
		return true, err
	}
	defer func() {
		if err := r.cfg.Nix.Release(job.Config.Disko); err != nil {
			h.Warn("build", err.Error())
		}
	}()
	erase := facts.Finished == "" && (facts.Layout != job.Layout() || !facts.Mounted)
	if erase && facts.Layout != "" {
		if err := mayErase(ctx, h, req, facts); err != nil {
			return true, err
		}
	}
	if facts.Finished != "" {
		job.System = facts.Finished
	}
	if facts, err = runInstaller(ctx, job, own, facts, erase, req.Erased); err != nil {
		return true, installFailed(err, job.Log, "fix the error above, then run the same command again")
	}
	h.Node = req.Node
	if err := firstBoot(ctx, h, own, facts.BootID, job.System, v); job.System == want.Path || v.NewPath != job.System {
		return true, err
	}
	h.NewID()
	h.Entry.Verdict, v.Health = "", nil
	return false, nil // an earlier run has installed another system
}

func refuseInstall(why, hint string) error {
	return &failure{status: tfhosts.CheckRefused, err: errors.New(why + "; nothing was changed"), hint: hint}
}

// installFailed describes an error after the installer has begun to change the host.
func installFailed(err error, log []string, hint string) error {
	f := &failure{status: tfhosts.InstallFailed, err: fmt.Errorf("the installation is incomplete: %w", err), log: log, hint: hint}
	if step, ok := errors.AsType[*host.StepError](err); ok && step.Op == "install.kexec" && step.Limit > 0 {
		f.hint = "check the host's console: the installer needs 1.5 GB of memory, and must keep the address and the host key"
	}
	return f
}

// mayErase returns an error unless the disks of a host may be erased.
func mayErase(ctx context.Context, h *host.Host, req Request, f install.Facts) error {
	consent := req.Install
	request := tfhosts.Advise("check the address of the node; to ERASE the disks of this host and install NixOS", tfhosts.Cmd("apply", "--install", h.Name)).In(h.Scope).String()
	switch {
	case f.Kind != install.Installer && f.Kind != install.Other:
		return refuseInstall("cannot rule out that NixOS is installed on the host", "boot it completely, or boot the NixOS installer; to see what it runs: "+h.SSH("cat /etc/os-release"))
	case f.Below && f.Layout == "":
		return refuseInstall("the host has an installed NixOS below /mnt", "reboot the host to start it; to erase it, unmount /mnt and apply with --install")
	case consent.Requested:
	case consent.Created.IsZero():
		return refuseInstall("the host is not an installed NixOS, and tf-hosts has not just created it", request)
	case f.Age < 0 || f.Age > time.Since(consent.Created):
		if req.Erased != nil { // otherwise, its next reboot would make it look new
			if err := req.Erased(); err != nil {
				return err
			}
		}
		return refuseInstall("the host may be another machine: it was running before tf-hosts created the machine of this node", request)
	}
	own, err := system.RunsDeployer(ctx, h)
	if own {
		return refuseInstall("tf-hosts runs on this host", "install it from another machine")
	}
	return err
}

// prepareInstall checks and builds what the installer needs, so that a mistake leaves the host as it is.
func (r *Runner) prepareInstall(ctx context.Context, h *host.Host, want system.Wanted) (*install.Job, error) {
	job, settings := &install.Job{Host: h, Dir: r.cfg.Dir, System: want.Path}, h.Settings.Install
	if err := FindInstaller(r.cfg.Dir, settings); err != nil {
		return nil, refuseInstall(err.Error(), "install it, or correct the setting \"install\" of the node")
	}
	err := h.Step(ctx, "build", h.Limits.Build, func(ctx context.Context) (err error) {
		job.Config, err = r.cfg.Nix.Installation(ctx, r.cfg.Dir, h.Node.NixosConf)
		return err
	})
	keepsKey := func(key struct{ Path, Type string }) bool {
		return strings.Contains(strings.Fields(h.Conn().HostKey())[0], key.Type)
	}
	switch c := job.Config; {
	case err != nil:
		f := failureOf(h, err)
		if f.status == tfhosts.BuildFailed {
			f.hint = "fix the disko configuration of the node, then run the same command again"
		}
		return nil, f
	case c.Output != "" && c.Output != want.Path && c.Derivation != h.Node.ConfigIdentity:
		return nil, refuseInstall("nixos_conf no longer evaluates to the planned system, so its disks may differ too", "make a new plan, without config_identity")
	case settings.With != "" && c.Disko == "":
		return nil, refuseInstall("nixos_conf has no config.system.build.diskoScript",
			"describe the disks with disko, and let nixos_conf name the configuration, such as .#nixosConfigurations.NAME")
	case len(c.HostKeys) > 0 && !slices.ContainsFunc(c.HostKeys, keepsKey):
		return nil, refuseInstall("the system would not use the host key of the node", "add a key of its type to services.openssh.hostKeys")
	}
	return job, nil
}

// FindInstaller returns an error if a program that an installation needs is missing. dir is the directory of the setup.
func FindInstaller(dir string, settings *tfhosts.Install) error {
	program := append(slices.Clone(settings.Command), settings.With)[0]
	if strings.Contains(program, "/") && !filepath.IsAbs(program) && dir != "" {
		program = filepath.Join(dir, program)
	}
	for _, name := range []string{program, "ssh"} {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("the installation needs %s: %w", name, errors.Unwrap(err))
		}
	}
	return nil
}

// runInstaller runs the phases that are left, and returns the facts of the boot that it has ended.
func runInstaller(ctx context.Context, job *install.Job, own remote.Target, f install.Facts, erase bool, erased func() error) (_ install.Facts, err error) {
	h := job.Host
	if erase && f.Kind != install.Installer {
		own.HostKey = h.Conn().HostKey()
		if err = job.Kexec(ctx); err == nil {
			f, err = install.Find(ctx, h, own, h.Limits.Reboot)
		}
		if err == nil && f.Kind != install.Installer && f.Kind != install.Other {
			err = errors.New("after kexec, the host may be an installed NixOS, so its disks were not erased")
		}
	}
	if err == nil && erase {
		err = job.Erase(ctx)
	}
	if err == nil && erased != nil { // from here on, the disks may have a system that somebody relies on
		err = erased()
	}
	if err == nil && f.Finished == "" {
		if err = job.WriteKeys(ctx); err == nil {
			err = job.Install(ctx)
		}
	}
	if err == nil {
		err = job.Reboot(ctx)
	}
	return f, err
}

// firstBoot waits for the installed system and judges it. There is no guard, because there is no system to return to.
func firstBoot(ctx context.Context, h *host.Host, own remote.Target, bootID, path string, v *tfhosts.Verdict) error {
	const console = "check the host's console: the system must boot from its disk, and keep the address, the host key and the login of the node"
	var f install.Facts
	err := h.Step(ctx, "install.boot", h.Limits.Reboot, func(ctx context.Context) error {
		return h.WaitForRestart(ctx, bootID, func(c *remote.Conn, ctx context.Context, bootID string) (*remote.Conn, error) {
			return c.WaitForLoginAs(ctx, own, bootID)
		})
	})
	if err == nil {
		f, err = install.Survey(ctx, h)
	}
	if err == nil && f.Kind != install.NixOS {
		err = errors.New("the host has not booted the installed system")
	}
	if errors.Is(err, host.ErrInterrupted) {
		return installFailed(err, nil, "run the same command again")
	} else if err != nil {
		return installFailed(err, nil, console)
	}
	v.Sentence = "runs the new system, after the installation of NixOS"
	ctx = context.WithoutCancel(ctx) // an interrupt must not leave the installation without its verdict
	if err = checkKnown(ctx, h, system.Wanted{Path: path}, system.State{Running: path, Profile: path}); err == nil {
		err = judgeBoot(ctx, h, path, bootID, path, nil, v)
	}
	v.Status = tfhosts.Installed // unless finish gets an error
	return err
}
