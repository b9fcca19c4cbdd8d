package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"al.essio.dev/pkg/shellescape"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
	"fediversity.eu/tf-hosts/internal/cli/terminal"
	"fediversity.eu/tf-hosts/internal/nix"
	"fediversity.eu/tf-hosts/internal/remote"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

type initOptions struct {
	hosts   []string
	upgrade bool
	// takeBackend takes over a backend block without a question.
	takeBackend bool
	// variables are the flags -var and -var-file for an upgrade.
	variables []string
}

func newInitCommand(p *program) *cobra.Command {
	opts := &initOptions{}
	c := &cobra.Command{
		Use:   "init [SYSTEM...]",
		Short: "create the setup file from your flake, and pin host keys",
		Long: `Creates tf-hosts.json for the flake, hive.nix, system.nix or default.nix in this
directory. If the file exists, init adds new systems and missing host keys. It
changes nothing on your hosts.

If you deploy with colmena or deploy-rs, the file points to your hive or to
deploy.nodes, and every run reads the hosts from there. Otherwise, init asks for
each address that your OpenSSH configuration lacks. In a script, use --host. The
system with the name of this machine is deployed here, unless it has an address.

An address without a user gets the one that ssh would choose, or root if only
root can log in. init tries each new login. It leaves out installers and images.

For the host keys, init uses the SSH options of the flake, which can run
commands. So only use it for a flake that you trust. It never replaces a key: if
one has changed, it prints the new one and exits with 1. If the setup file is
read-only, it prints all keys as JSON, in the form of SSH_NODES.

If your root module has a backend "http", "s3" or "pg" block, init offers to
replace it with a setting in tf-hosts.json. The state stays where it is.

With --upgrade, or -upgrade as in OpenTofu, init only updates the versions of
providers in .terraform.lock.hcl, and downloads all modules again.`,
		Example: "  tf-hosts init\n  tf-hosts init --host web1=192.0.2.10 --host db1=admin@db1.example.org\n  tf-hosts init --on '!laptop'",
		Args:    operandsToOn,
		RunE:    func(c *cobra.Command, _ []string) error { return runInit(c.Context(), p, opts) },
	}
	c.Flags().StringArrayVar(&opts.hosts, "host", nil, "set the address of a system: `SYSTEM=ADDRESS`, where ADDRESS is [USER@]HOST[:PORT]; can be repeated")
	c.Flags().BoolVar(&opts.upgrade, "upgrade", false, "update the providers to the newest versions that your files allow")
	c.Flags().BoolVar(&opts.takeBackend, "take-backend", false, "take over the backend block of the root module without asking")
	for name, usage := range map[string]string{"var": "set a variable for --upgrade: `NAME=VALUE`", "var-file": "read variables for --upgrade from `FILE`"} {
		c.Flags().Func(name, usage, func(value string) error {
			opts.variables = append(opts.variables, "-"+name+"="+value)
			return nil
		})
	}
	return c
}

func runInit(ctx context.Context, p *program, opts *initOptions) error {
	if opts.upgrade {
		verb, _ := tfhosts.LookupVerb("validate") // UpgradeProviders needs the same settings
		return runGraph(ctx, p, verb, setup.Need{}, opts.variables, bootstrap.UpgradeProviders)
	}
	path, err := setup.Find(p.env)
	if err != nil {
		return err
	}
	if _, err := os.Lstat(path); err == nil {
		if err := offerTakeover(ctx, p, path, opts.takeBackend); errors.Is(err, setup.ErrReadOnly) && len(opts.hosts) == 0 && !opts.takeBackend {
			p.log.Notice(err.Error() + "; printing the host keys for you to copy")
			return printHostKeys(ctx, p, path)
		} else if err != nil {
			return err
		}
		return extendSetup(ctx, p, path, opts)
	}
	if opts.takeBackend {
		return tfhosts.WithExit(tfhosts.ExitUsage, `create it first, and set its "root_module"`, errors.New("--take-backend needs a setup file"))
	}
	if err := createSetup(ctx, p, path, opts); err != nil {
		return err
	}
	p.log.Notice("", tfhosts.Advise("next", tfhosts.Cmd("apply", "--ask"))...)
	return nil
}

// offerTakeover replaces the backend block of the root module with a setting, if the user agrees.
func offerTakeover(ctx context.Context, p *program, path string, agreed bool) error {
	file, err := setup.ReadFile(path)
	if err != nil {
		return err
	}
	t, err := file.FindTakeover(p.env)
	if err != nil || t == nil {
		if err == nil && agreed {
			p.log.Notice(`nothing to take over: the *.tf files of the root module do not have exactly one backend "http", "s3" or "pg" block`)
		}
		return err
	}
	if len(t.Unused) > 0 {
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Message: "tf-hosts does not use these settings of the backend block: " + strings.Join(t.Unused, ", ")})
	}
	change := fmt.Sprintf("the backend block in %s with %s", t.File, t.Setting())
	if !agreed && p.hasTerminal() {
		if agreed, err = p.ask(ctx)("Replace " + change + "?"); err != nil {
			return err
		}
	}
	if !agreed {
		p.log.Notice("tf-hosts cannot run with a backend block", tfhosts.Advise("to replace "+change, tfhosts.Cmd("init", "--take-backend"))...)
		return nil
	}
	if err := file.TakeOver(t); err != nil {
		return err
	}
	p.log.Notice("replaced " + change + "; from now on, use tf-hosts instead of tofu there")
	return nil
}

// createSetup creates the setup file for the flake beside it.
func createSetup(ctx context.Context, p *program, path string, opts *initOptions) error {
	draft, err := readFlake(ctx, p, path, nil)
	if err != nil {
		return err
	}
	if err := chooseHosts(ctx, p, draft, opts, ""); err != nil {
		return err
	}
	if len(draft.Nodes) == 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed, "", errors.New("no system has an address, so the setup file was not created"))
	}
	changed, err := pinHostKeys(ctx, p, draft, path, draft.Text())
	if err != nil {
		return err
	}
	if err := checkLogins(ctx, p, draft, path, draft.Text(), ""); err != nil {
		return err
	}
	if names := draft.SelfUpgrading(); len(names) > 0 {
		p.log.Notice("did not set redeploy_drifted, because it would undo the automatic upgrades of " + tfhosts.ListHosts(names))
	}
	if err := writeNew(path, draft.Text()); err != nil {
		return err
	}
	p.log.Notice(fmt.Sprintf("created %s with %s", path, english.Plural(len(draft.Nodes), "node", "")))
	return changed
}

// extendSetup adds the systems of the flake that the setup file does not have, and the host keys that it lacks.
func extendSetup(ctx context.Context, p *program, path string, opts *initOptions) error {
	file, err := setup.ReadFile(path)
	if err != nil {
		return err
	}
	draft, err := readFlake(ctx, p, path, file)
	if err != nil {
		return err
	}
	if err := chooseHosts(ctx, p, draft, opts, file.Username()); err != nil {
		return err
	}
	changed, err := pinHostKeys(ctx, p, draft, path, file.With(draft))
	if err != nil {
		return err
	}
	if err := checkLogins(ctx, p, draft, path, file.With(draft), file.Username()); err != nil {
		return err
	}
	if names := draft.SelfUpgrading(); len(names) > 0 && file.RedeploysDrifted() {
		tfhosts.Events(p.log.Event).Warn("init", "each apply would undo the automatic upgrades of "+tfhosts.ListHosts(names), tfhosts.Say("remove redeploy_drifted from "+path)...)
	}
	added := slices.Concat(draft.NodesFrom, tfhosts.SortedNames(draft.Entries()))
	for _, name := range tfhosts.SortedNames(draft.Changes) {
		added = append(added, strings.Join(tfhosts.SortedNames(draft.Changes[name]), " and ")+" of "+name)
	}
	if len(added) == 0 {
		p.log.Notice("nothing to add to " + path)
		return changed
	}
	if err := file.Write(file.With(draft)); err != nil { // now with the host keys
		return err
	}
	p.log.Notice(fmt.Sprintf("added %s to %s", strings.Join(added, ", "), path), tfhosts.Advise("next", tfhosts.Cmd("apply", "--ask"))...)
	return changed
}

// readFlake returns the hosts of the flake beside the setup file at path. file is nil if it does not exist.
func readFlake(ctx context.Context, p *program, path string, file *setup.File) (*setup.Draft, error) {
	dir, err := filepath.Abs(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	if file == nil && !setup.HasSystems(dir) {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, hintWithoutSystems(p, dir), fmt.Errorf("there is no flake.nix, hive.nix, system.nix or default.nix in %q", dir))
	}
	if err := askAboutNixConfig(ctx, p, dir); err != nil {
		return nil, err
	}
	p.log.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "init", Message: "looking for hosts"})
	o := p.setupOptions(setup.Need{On: p.onOrAll(), IfBroken: setup.LeaveUnread})
	o.Path, o.WithoutSecrets = path, true
	draft, err := setup.NewDraft(ctx, o, file)
	if err != nil {
		return nil, err
	}
	for _, text := range draft.Omissions {
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Op: "init", Message: tfhosts.Printable(text)})
	}
	if file != nil {
		return draft, nil
	}
	if p.warnOfVariables(""); len(draft.Nodes)+len(draft.Others) == 0 {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, hintWithoutSystems(p, dir), fmt.Errorf("found no NixOS system in %q", dir))
	}
	return draft, nil
}

// hintWithoutSystems returns what to do if a directory has no systems.
func hintWithoutSystems(p *program, dir string) tfhosts.Hint {
	has := func(name string) bool { _, err := os.Stat(filepath.Join(dir, name)); return err == nil }
	nixos := "<nixpkgs/nixos>"
	for _, pins := range []string{"npins", "nix/sources.nix", "lon.nix"} { // the second is from niv
		if has(pins) {
			nixos = `"${(import ./` + pins + `).nixpkgs}/nixos"`
		}
	}
	example := "{ web1 = import " + nixos + " { configuration = ./web1/configuration.nix; }; }"
	hasNixFiles := slices.ContainsFunc([]string{"*.nix", "*/configuration.nix", "*/*/configuration.nix"}, func(pattern string) bool {
		found, _ := fs.Glob(os.DirFS(dir), pattern) // the patterns are valid
		return len(found) > 0
	})
	switch flake := cmp.Or(p.env.Getenv("NH_OS_FLAKE"), p.env.Getenv("NH_FLAKE")); {
	case has(setup.FlakeFile):
		return tfhosts.Say("add your systems to nixosConfigurations in flake.nix")
	case has(setup.HiveFile):
		return tfhosts.Say("add your nodes to " + setup.HiveFile)
	case has("configuration.nix") && !has("system.nix"):
		system := "import " + nixos + " { configuration = ./configuration.nix; }"
		return tfhosts.Advise("make a system of your configuration, and run init again",
			tfhosts.Shell("echo "+shellescape.Quote(system)+" >"+shellescape.Quote(filepath.Join(dir, "system.nix"))))
	case hasNixFiles:
		return tfhosts.Advise("let system.nix or default.nix return your systems by their names, without needing arguments", tfhosts.Shell(example))
	case flake != "":
		return tfhosts.Say("run the same command in the directory of your flake, " + flake)
	}
	return tfhosts.Say(`run the same command in the directory of your flake; if your hosts do not run NixOS, write tf-hosts.json yourself, such as {"version": 1, "circuits": ["circuits"]}`)
}

// askAboutNixConfig asks whether to trust each setting of the flake in dir. Nix cannot ask, because its stdin and stderr are not terminals.
func askAboutNixConfig(ctx context.Context, p *program, dir string) error {
	if !p.isAttended() { // the evaluation then warns about them
		return nil
	}
	settings, err := p.nixClient(nil).Unanswered(ctx, dir)
	for _, name := range tfhosts.SortedNames(settings) {
		answer, err := p.log.Prompt(ctx, p.stdin, fmt.Sprintf("the flake sets %s to %q; trust this value from now on, also in Nix itself? [y/N]", name, settings[name]))
		if err == nil && terminal.IsYes(answer) {
			err = nix.Trust(name, settings[name])
		}
		if err != nil {
			return err
		}
	}
	return err
}

// chooseHosts decides which systems become nodes, and completes their addresses. username is the default user of the setup file, or "".
func chooseHosts(ctx context.Context, p *program, draft *setup.Draft, opts *initOptions, username string) error {
	for _, text := range opts.hosts {
		name, address, ok := strings.Cut(text, "=")
		if !ok {
			return tfhosts.WithExit(tfhosts.ExitUsage, "write --host SYSTEM=ADDRESS", fmt.Errorf("invalid --host %q", text))
		}
		node, err := draft.Add(name)
		if err == nil {
			err = node.SetAddress(address)
		}
		if err != nil {
			return err
		}
	}
	if on := p.env.Value("TF_HOSTS_ON"); on != "" {
		if err := draft.Select(on); err != nil {
			return err
		}
	} else if skipped := draft.Skipped(); len(skipped) > 0 {
		p.log.Notice("skipped "+strings.Join(skipped, ", ")+": no address in the flake",
			tfhosts.Advise("to add one", tfhosts.Cmd("init", "--host", "NAME=ADDRESS"))...)
	}
	if images := draft.Images(); len(images) > 0 {
		p.log.Notice("skipped installers and images: "+strings.Join(images, ", "), tfhosts.Advise("if one is a host", tfhosts.Cmd("init", "--host", "NAME=ADDRESS"))...)
	}
	for name, node := range draft.Nodes {
		if node.Local && !useOpenSSHConfig(name, node) {
			p.log.Notice(name+" has the name of this machine and no address, so it will be deployed here, without SSH",
				tfhosts.Say(`if it is another machine, replace its "local" with a "host" in the setup file`)...)
		}
	}
	return completeAddresses(ctx, p, draft, username)
}

// completeAddresses finds the missing addresses of nodes in the OpenSSH configuration, or asks for them.
// username is the default user of the setup file, or "".
func completeAddresses(ctx context.Context, p *program, draft *setup.Draft, username string) error {
	var missing []string
	for _, name := range tfhosts.SortedNames(draft.Nodes) {
		if draft.Nodes[name].NeedsAddress() && !draft.HasMachines && !useOpenSSHConfig(name, draft.Nodes[name]) {
			missing = append(missing, name)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	if !p.hasTerminal() {
		var flags []string
		for _, name := range missing {
			flags = append(flags, "--host", name+"="+addressOfName(name))
		}
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("give each address as NAME=ADDRESS; if ssh finds the hosts by their names, add", tfhosts.Flag(flags...)).Say("to leave a system out: --on '!"+missing[0]+"'"),
			fmt.Errorf("no address is known for %s", strings.Join(missing, ", ")))
	}
	p.log.Notice("enter the address of each host as [USER@]HOST[:PORT], nothing to use its name, or - to leave it out; the default user is " + cmp.Or(strings.Trim(username, tfhosts.OwnLogin), "the one that ssh chooses"))
	for _, name := range missing {
		if err := askForAddress(ctx, p, draft, name); err != nil {
			return err
		}
	}
	return nil
}

// useOpenSSHConfig sets the address if the OpenSSH configuration has a host with the name of the
// system. It reports whether there is one.
func useOpenSSHConfig(name string, node *setup.DraftNode) bool {
	s, err := remote.Resolve(remote.Target{Host: name}, remote.Config{})
	if err != nil || strings.EqualFold(s.HostName, name) {
		return false
	}
	return node.SetAddress(addressOfName(name)) == nil
}

// addressOfName returns the name of a system as an address, with the user that the OpenSSH configuration has for it.
func addressOfName(name string) string {
	s, err := remote.Resolve(remote.Target{Host: name}, remote.Config{})
	if me, unknown := user.Current(); err == nil && unknown == nil && s.User != me.Username {
		return s.User + "@" + name
	}
	return name
}

func askForAddress(ctx context.Context, p *program, draft *setup.Draft, name string) error {
	for offered := addressOfName(name); ; {
		address, err := p.log.Prompt(ctx, p.stdin, fmt.Sprintf("address of %s [%s]:", name, offered))
		if err != nil {
			return err
		}
		if address == "-" {
			delete(draft.Nodes, name)
			return nil
		}
		if err = draft.Nodes[name].SetAddress(cmp.Or(address, offered)); err == nil {
			return nil
		}
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Message: err.Error()})
	}
}

// writeNew writes a file that must not exist.
func writeNew(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return fmt.Errorf("creating the setup file: %w", err)
	}
	_, err = f.Write(text)
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(fmt.Errorf("writing the setup file: %w", err), os.Remove(path))
	}
	return nil
}

// offerInit asks whether to create the missing setup file, and reports whether it did. Otherwise it
// returns missing, the error of reading the file.
func offerInit(ctx context.Context, p *program, missing error) (created bool, err error) {
	if p.env.Value("TF_HOSTS_SETUP") != "" || !setup.HasSystems(p.dir) || !p.hasTerminal() {
		return false, missing
	}
	yes, err := p.ask(ctx)("This directory has no " + setup.DefaultPath + ". tf-hosts init can create it from your flake.")
	if err != nil {
		return false, err
	}
	if !yes {
		return false, missing
	}
	err = createSetup(ctx, p, setup.DefaultPath, &initOptions{})
	return err == nil, err
}
