package runner

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/runner/guard"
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
	switch user := h.Settings.Install.Username; {
	case install.IsWrongUser(err) && user != "" && user != own.User:
		f := failureOf(h, err)
		f.err = fmt.Errorf("%w; the user %q of \"install\" cannot log in either", f.err, user)
		f.hint = append(tfhosts.Say(fmt.Sprintf("if NixOS is not installed yet, add your key to the user %q", user)), f.hint...)
		return true, f
	case err != nil:
		return true, err
	case facts.Installed():
		if facts.Stranger != nil {
			h.Node = req.Node // for the hint
		}
		return facts.Stranger != nil, facts.Stranger
	case want.Goal == system.DryActivate || want.Goal == system.Test:
		return true, refuseInstall("NixOS is not installed on the host yet", tfhosts.Say("apply first"))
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
	if err := checkInstaller(ctx, job, facts, erase); err != nil {
		return true, err
	}
	if erase {
		if facts, err = eraseDisks(ctx, job, req, own, facts); err != nil {
			return true, err
		}
	}
	if err := runInstaller(ctx, job, req, facts); err != nil {
		return true, installFailed(err, job.Log, tfhosts.Say(runAgain))
	}
	h.Node = req.Node
	if err := firstBoot(ctx, h, own, facts.BootID); err != nil {
		return true, err
	}
	if facts.Finished != "" && facts.Finished != want.Path { // an earlier run has installed another system, so a deploy follows
		err = waitForBoot(ctx, h, facts.BootID, want.Path, (*remote.Conn).WaitForRestart)
		if err == nil {
			err = recordInstalled(ctx, h, facts.Finished)
		}
		return err != nil, err
	}
	v.Message = "runs the new system, after the installation of NixOS"
	ctx = context.WithoutCancel(ctx) // an interrupt must not leave the installation without its verdict
	if err = recordInstalled(ctx, h, want.Path); err == nil {
		err = judgeBoot(ctx, h, want.Path, facts.BootID, want.Path, v)
	}
	v.Status = tfhosts.Installed // unless finish gets an error
	return true, err
}

// refuseInstaller refuses to deploy to a running installer, whose next boot would lose the system. The goal "test" promises no more.
func refuseInstaller(ctx context.Context, h *host.Host, want system.Wanted, before system.State) error {
	if !before.CallsItselfInstaller || want.Goal == system.Test {
		return nil
	}
	facts, err := install.Survey(ctx, h)
	if err != nil || facts.Kind != install.Installer {
		return err
	}
	return refuseInstall("the host runs the NixOS installer from memory, so its next boot would lose the system",
		tfhosts.Advise(`boot its installed system; or give the node the setting "install", and to ERASE its disks and install NixOS, apply with`,
			tfhosts.Flag("--install", h.Name)))
}

const runAgain = "fix the error above, then run the same command again"

func refuseInstall(why string, hint tfhosts.Hint) error {
	return &failure{status: tfhosts.CheckRefused, err: errors.New(why + "; nothing was changed"), hint: hint}
}

// installFailed describes an error after the installer has begun to change the host.
func installFailed(err error, log []string, hint tfhosts.Hint) error {
	f := &failure{status: tfhosts.InstallFailed, err: fmt.Errorf("the installation is incomplete: %w", err), log: log, hint: hint}
	if step, ok := errors.AsType[*host.StepError](err); ok && step.Op == "install.kexec" && step.Limit > 0 {
		f.hint = tfhosts.Say("check the host's console: the installer needs 1.5 GB of memory, and must keep the address and the host key")
	}
	return f
}

// mayErase returns an error unless this is a host that may be erased. checkDisks then decides about each disk.
func mayErase(ctx context.Context, h *host.Host, req Request, f install.Facts) error {
	consent := req.Install
	request := tfhosts.Advise("check the address of the node; to ERASE the disks of this host and install NixOS, apply with", tfhosts.Flag("--install", h.Name))
	switch {
	case f.Kind != install.Installer && f.Kind != install.Other:
		return refuseInstall("cannot rule out that NixOS is installed on the host", tfhosts.Advise("boot it completely, or boot the NixOS installer; to see what it runs", h.SSH("cat /etc/os-release")))
	case f.Below && f.Layout == "":
		return refuseInstall("the host has an installed NixOS below /mnt", tfhosts.Say("reboot the host to start it; to erase it, unmount /mnt and apply with --install"))
	case consent.Requested:
	case !consent.IsRecent():
		return refuseInstall("the host is not an installed NixOS, and tf-hosts has not just created it", request)
	case !consent.CanBe(h.Conn().HostKey(), f.Age):
		if err := req.remember(tfhosts.OwnMachine{}); err != nil { // otherwise, its next reboot would make it look new
			return err
		}
		return refuseInstall(olderHost(req, f.Age), request)
	}
	own, err := h.RunsDeployer(ctx)
	if own {
		return refuseInstall("tf-hosts runs on this host", tfhosts.Say("install it from another machine"))
	}
	return err
}

// prepareInstall checks and builds what the installer needs, so that a mistake leaves the host as it is.
func (r *Runner) prepareInstall(ctx context.Context, h *host.Host, want system.Wanted) (*install.Job, error) {
	job := &install.Job{Host: h, Dir: r.cfg.Dir, System: want.Path, Source: want.Source}
	settings := h.Settings.Install
	if err := FindInstaller(r.cfg.Dir, settings); err != nil {
		return nil, refuseInstall(err.Error(), tfhosts.Say("install it, or correct the setting \"install\" of the node"))
	}
	err := h.Step(ctx, "build", h.Limits.Build, func(ctx context.Context) (err error) {
		job.Config, err = r.cfg.Nix.Installation(ctx, r.cfg.Dir, h.Node.NixosConf, nix.InstallOptions{
			OnHost: nix.IsDerivation(want.Source),
			NoDeps: slices.ContainsFunc(settings.Flags(), func(f tfhosts.InstallFlag) bool { return f.Name == "--no-disko-deps" }),
		})
		return err
	})
	keepsKey := func(key struct{ Path, Type string }) bool {
		return strings.Contains(strings.Fields(h.Conn().HostKey())[0], key.Type)
	}
	switch c := job.Config; {
	case err != nil:
		f := failureOf(h, err)
		if f.status == tfhosts.BuildFailed {
			f.hint = tfhosts.Say("fix the disko configuration of the node, then run the same command again")
		}
		return nil, f
	case c.Output != "" && c.Output != want.Path && c.Derivation != h.Node.ConfigIdentity:
		return nil, refuseInstall("nixos_conf no longer evaluates to the planned system, so its disks may differ too", tfhosts.Say("make a new plan, without config_identity"))
	case settings.With != "" && c.Disko == "":
		return nil, refuseInstall("nixos_conf has no config.system.build.diskoScript",
			tfhosts.Say("describe the disks with disko, and let nixos_conf name the configuration, such as .#nixosConfigurations.NAME"))
	case len(c.HostKeys) > 0 && !slices.ContainsFunc(c.HostKeys, keepsKey):
		return nil, refuseInstall("the system would not use the host key of the node", tfhosts.Say("add a key of its type to services.openssh.hostKeys"))
	}
	return job, nil
}

// checkInstaller refuses an installation that nixos-anywhere could begin, but not finish.
func checkInstaller(ctx context.Context, job *install.Job, f install.Facts, erase bool) error {
	if f.Finished != "" { // only the reboot is left
		return nil
	}
	err := job.Check(ctx, f.Kind, erase)
	if refusal, ok := errors.AsType[*install.Refusal](err); ok {
		return refuseInstall(refusal.Why, tfhosts.Say(refusal.Hint))
	}
	return err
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

// eraseDisks starts the installer and formats the disks. It returns the facts of the installer's boot.
//
// It checks the disks before kexec, so that a refusal leaves the host as it is. It checks them again in the installer, whose
// kernel may have other drivers and give them other names.
func eraseDisks(ctx context.Context, job *install.Job, req Request, own remote.Target, f install.Facts) (install.Facts, error) {
	h := job.Host
	disks, err := job.Disks(ctx)
	if err != nil {
		return f, err
	}
	if len(req.Install.Image) == 0 {
		req.Install.Image = disks.RootMarks()
	}
	if f.Kind != install.Installer {
		disks.Missing = nil // without udev, the image has no links in /dev/disk
	}
	log, refusal := checkDisks(h, req.Install, disks)
	if refusal != nil {
		refusal.err = fmt.Errorf("%w; nothing was changed", refusal.err)
		return f, refusal
	}
	if f.Kind != install.Installer {
		// If this run is killed, the next one finds a system in memory, and must still recognise the image.
		if err := req.remember(req.Install.OwnMachine); err != nil {
			return f, err
		}
		if f, err = kexec(ctx, job, own); err == nil {
			disks, err = job.Disks(ctx)
		}
		if err != nil {
			return f, installFailed(err, job.Log, tfhosts.Say(runAgain))
		}
		if log, refusal = checkDisks(h, req.Install, disks); refusal != nil {
			return f, installFailed(fmt.Errorf("after kexec, %w; no disk was changed", refusal.err), refusal.log, refusal.hint)
		}
	}
	for _, line := range log {
		h.Notice("install.disk", line)
	}
	if err := job.Erase(ctx, disks); err != nil {
		return f, installFailed(err, job.Log, tfhosts.Say(runAgain))
	}
	return f, nil
}

// checkDisks returns what the installer is going to do to each disk. Without --install, it refuses to erase data.
func checkDisks(h *host.Host, consent tfhosts.InstallConsent, disks install.Disks) ([]string, *failure) {
	disks.FindImage(consent.Image)
	var log, withData []string
	for _, d := range disks.All {
		if !d.Wiped {
			log = append(log, "disk to keep: "+d.String())
			continue
		}
		log = append(log, "disk to erase: "+d.String())
		if d.HasData() {
			withData = append(withData, d.String())
		}
	}
	force := tfhosts.Flag("--install", h.Name)
	switch {
	case consent.Requested:
	case len(withData) > 0:
		keep := "to keep a disk, set destroy = false for it in disko, and name all disks by their links in /dev/disk/by-id"
		if h.Settings.Install.With == "" {
			keep = "your own installer may erase any disk; to keep one, detach it, or check that the installer leaves it alone"
		}
		return nil, &failure{
			status: tfhosts.CheckRefused, log: log,
			err:  fmt.Errorf("the installer could erase data on %s", strings.Join(withData, " and ")),
			hint: tfhosts.Advise(keep+"; to install anyway, and ERASE the disks, apply with", force),
		}
	case len(disks.Missing) > 0:
		return nil, &failure{
			status: tfhosts.CheckRefused, log: log,
			err:  fmt.Errorf("disko erases %s, but the host has no such disk", strings.Join(disks.Missing, " and ")),
			hint: tfhosts.Advise("attach the disk, or correct its device in disko; to list the disks", h.SSH("ls -l /dev/disk/by-id")),
		}
	}
	return log, nil
}

// kexec starts the installer, logs in to it, and returns its facts.
func kexec(ctx context.Context, job *install.Job, own remote.Target) (f install.Facts, err error) {
	h := job.Host
	own.HostKey = h.Conn().HostKey()
	if err = job.Kexec(ctx); err == nil {
		f, err = install.Find(ctx, h, own, h.Limits.Reboot)
	}
	if err == nil && f.Kind != install.Installer && f.Kind != install.Other {
		err = errors.New("after kexec, the host may be an installed NixOS, so its disks were not erased")
	}
	return f, err
}

// runInstaller runs the phases that are left after the disks are formatted, and ends the boot of the installer.
func runInstaller(ctx context.Context, job *install.Job, req Request, f install.Facts) error {
	err := req.remember(tfhosts.OwnMachine{}) // from here on, the disks may have a system that somebody relies on
	if err == nil && f.Finished == "" {
		if err = job.WriteKeys(ctx); err == nil {
			err = job.Install(ctx)
		}
	}
	if err == nil {
		err = job.Reboot(ctx)
	}
	return err
}

// firstBoot waits for the installed system. There is no guard, because there is no system to return to.
func firstBoot(ctx context.Context, h *host.Host, own remote.Target, bootID string) error {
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
		return installFailed(err, nil, tfhosts.Say("run the same command again"))
	} else if errors.As(err, new(*remote.HostKeyError)) {
		return installFailed(err, nil, tfhosts.Say("if the host is waiting for its disk password, unlock the disk, then apply again; otherwise "+console))
	} else if err != nil {
		return installFailed(err, nil, tfhosts.Say(console))
	}
	return nil
}

// recordInstalled notes on the host that its first boot is unchecked, and that its system is from tf-hosts, for the setting replace_unknown.
func recordInstalled(ctx context.Context, h *host.Host, path string) error {
	if err := guard.MarkInstalled(ctx, h); err != nil {
		return err
	}
	return checkKnown(ctx, h, system.Wanted{Path: path}, system.State{Running: path, Profile: path})
}
