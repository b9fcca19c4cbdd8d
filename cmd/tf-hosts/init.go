package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	"fediversity.eu/tf-hosts/bootstrap"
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
		Use:   "init",
		Short: "create the setup file from your flake",
		Long: `Creates tf-hosts.json for the flake or the hive.nix in this directory. If the
file exists, init only adds new systems to it. It changes nothing on your hosts.

If you deploy with colmena or deploy-rs, the file points to your hive or to
deploy.nodes, and every run reads the hosts from there. Otherwise, addresses
come from your OpenSSH configuration. If one is missing, tf-hosts asks for it.
In a script, set it with --host. To select systems, use --on.

init also pins the host keys in tf-hosts.json. For that, it uses the SSH options
of the flake, which can run commands. So only use it for a flake that you trust.

If your root module has a backend "s3" or "pg" block, init offers to replace it
with "state" in tf-hosts.json. The state itself stays where it is.

With --upgrade, or -upgrade as in OpenTofu, init only updates the versions of
providers in .terraform.lock.hcl, and downloads all modules again.`,
		Example: "  tf-hosts init\n  tf-hosts init --host web1=192.0.2.10 --host db1=admin@db1.example.org\n  tf-hosts init --on '!laptop'",
		Args:    noArguments,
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
		if err := offerTakeover(ctx, p, path, opts.takeBackend); err != nil {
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

// offerTakeover replaces the backend block of the root module with the setting "state", if the user agrees.
func offerTakeover(ctx context.Context, p *program, path string, agreed bool) error {
	file, err := setup.ReadFile(path)
	if err != nil {
		return err
	}
	t, err := file.FindTakeover(p.env)
	if err != nil || t == nil {
		if err == nil && agreed {
			p.log.Notice(`nothing to take over: the *.tf files of the root module do not have exactly one backend "s3" or "pg" block`)
		}
		return err
	}
	if len(t.Unused) > 0 {
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Message: "tf-hosts does not use these settings of the backend block: " + strings.Join(t.Unused, ", ")})
	}
	change := fmt.Sprintf(`the backend block in %s with "state": %q`, t.File, t.Address)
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
	if err := chooseHosts(ctx, p, draft, opts, "root"); err != nil {
		return err
	}
	if len(draft.Nodes) == 0 {
		return tfhosts.WithExit(tfhosts.ExitFailed, "", errors.New("no system has an address, so the setup file was not created"))
	}
	if err := pinHostKeys(ctx, p, draft, path, draft.Text()); err != nil {
		return err
	}
	if err := writeNew(path, draft.Text()); err != nil {
		return err
	}
	p.log.Notice(fmt.Sprintf("created %s with %s", path, english.Plural(len(draft.Nodes), "node", "")))
	return nil
}

// extendSetup adds the systems of the flake that the setup file does not have.
func extendSetup(ctx context.Context, p *program, path string, opts *initOptions) error {
	file, err := setup.ReadFile(path)
	if err != nil {
		return err
	}
	if !setup.HasFlake(filepath.Dir(path)) {
		p.log.Notice("nothing to add to "+path+", because there is no flake.nix next to it", tfhosts.Advise("next", tfhosts.Cmd("plan"))...)
		return nil
	}
	draft, err := readFlake(ctx, p, path, file)
	if err != nil {
		return err
	}
	if err := chooseHosts(ctx, p, draft, opts, file.Username()); err != nil {
		return err
	}
	if len(draft.Nodes)+len(draft.NodesFrom) == 0 {
		p.log.Notice("nothing to add to "+path, tfhosts.Advise("next", tfhosts.Cmd("plan"))...)
		return nil
	}
	if err := pinHostKeys(ctx, p, draft, path, file.With(draft)); err != nil {
		return err
	}
	if err := file.Write(file.With(draft)); err != nil { // now with the host keys
		return err
	}
	added := cmp.Or(strings.Join(slices.Concat(draft.NodesFrom, tfhosts.SortedNames(draft.Entries())), ", "), "nothing")
	p.log.Notice(fmt.Sprintf("added %s to %s", added, path), tfhosts.Advise("next", tfhosts.Cmd("apply", "--ask"))...)
	return nil
}

// readFlake returns the hosts of the flake beside the setup file at path. file is nil if it does not exist.
func readFlake(ctx context.Context, p *program, path string, file *setup.File) (*setup.Draft, error) {
	if dir := filepath.Dir(path); !setup.HasFlake(dir) {
		return nil, tfhosts.WithExit(tfhosts.ExitUsage, `run the same command in the directory of your flake; if your hosts do not run NixOS, write tf-hosts.json yourself, such as {"version": 1, "circuits": ["circuits"]}`,
			fmt.Errorf("there is neither flake.nix nor hive.nix in %q", dir))
	}
	p.log.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "init", Message: "looking for hosts"})
	o := p.setupOptions(setup.Need{On: p.onOrAll(), IfBroken: setup.LeaveUnread})
	o.Path, o.WithoutSecrets = path, true
	draft, err := setup.NewDraft(ctx, o, file)
	if err != nil || len(draft.Nodes)+len(draft.Others) > 0 || file != nil {
		return draft, err
	}
	return nil, tfhosts.WithExit(tfhosts.ExitUsage, "add your systems to nixosConfigurations in flake.nix",
		errors.New("found no NixOS system in nixosConfigurations, a hive or deploy.nodes"))
}

// chooseHosts decides which systems become nodes, and completes their addresses. username is as for completeAddresses.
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
	return completeAddresses(ctx, p, draft, opts.hosts, username)
}

// completeAddresses finds the missing addresses of nodes in the OpenSSH configuration, or asks for them. given are the
// values of --host, and username is the user of nodes that have none.
func completeAddresses(ctx context.Context, p *program, draft *setup.Draft, given []string, username string) error {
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
		for _, host := range given {
			flags = append(flags, "--host", host)
		}
		for _, name := range missing {
			flags = append(flags, "--host", name+"=ADDRESS")
		}
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("", tfhosts.Cmd("init", flags...)).Say("to leave a system out: --on '!"+missing[0]+"'"),
			fmt.Errorf("the flake has no address for %s", strings.Join(missing, ", ")))
	}
	p.log.Notice("enter the address of each host as [USER@]HOST[:PORT], or nothing to leave it out; the default user is " + username)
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
	address := name
	if me, err := user.Current(); err == nil && s.User != me.Username {
		address = s.User + "@" + name
	}
	return node.SetAddress(address) == nil
}

func askForAddress(ctx context.Context, p *program, draft *setup.Draft, name string) error {
	for {
		address, err := p.log.Prompt(ctx, p.stdin, "address of "+name+":")
		if err != nil {
			return err
		}
		if address == "" {
			delete(draft.Nodes, name)
			return nil
		}
		if err = draft.Nodes[name].SetAddress(address); err == nil {
			return nil
		}
		p.log.Event(tfhosts.Event{Kind: tfhosts.EventWarning, Message: err.Error()})
	}
}

// pinHostKeys shows the host key of each node, and adds it to the draft. It only warns about a host
// that does not answer. text is the setup file at path with the draft, but without the keys.
func pinHostKeys(ctx context.Context, p *program, draft *setup.Draft, path string, text []byte) error {
	names := tfhosts.SortedNames(draft.Nodes)
	o := p.setupOptions(setup.Need{On: names})
	o.Path, o.Text, o.WithoutSecrets = path, text, true
	s, err := setup.Load(ctx, o)
	if err != nil {
		return tfhosts.WithExit(tfhosts.ExitUsage, tfhosts.Advise("correct the flake or the setup file, or leave a system out", tfhosts.Cmd("init", "--on", "!NAME")),
			fmt.Errorf("using the hosts of the flake: %w", err))
	}
	names = slices.DeleteFunc(names, func(name string) bool { // apply pins these keys in the file of machines
		return s.Nodes[name].AwaitsMachine || s.Machines[name].ID != ""
	})
	p.log.Event(tfhosts.Event{Kind: tfhosts.EventStep, Op: "init", Message: "reading the host keys"})
	keys, failed, err := askForHostKeys(ctx, p, s, names)
	if err != nil {
		return err
	}
	var unpinned []string
	isNew := false
	for i, name := range names {
		e := tfhosts.Event{Kind: tfhosts.EventNotice, Node: name, Op: "hostkey"}
		switch {
		case failed[i] != nil:
			e.Kind, e.Message = tfhosts.EventWarning, failed[i].Error()
		case keys[i].Status == remote.KeyChanged:
			e.Kind, e.Message = tfhosts.EventWarning, describeKey(keys[i])
		default:
			e.Message = s.Nodes[name].Destination() + " " + keys[i].Fingerprint
			draft.Nodes[name].HostKey = keys[i].Pin
			if keys[i].Status == remote.KeyNew {
				isNew = true
				e.Message += " (new)"
			}
		}
		if draft.Nodes[name].HostKey == "" {
			unpinned = append(unpinned, name)
		}
		p.log.Event(e)
	}
	if isNew {
		p.log.Notice("", tfhosts.Advise("to compare the new keys, run this on each host", tfhosts.Shell("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub"))...)
	}
	if len(unpinned) > 0 {
		p.log.Notice("", tfhosts.Advise("to pin the missing keys later, copy them to "+path, tfhosts.Cmd("host-keys", unpinned...))...)
	}
	return nil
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
	if p.env.Value("TF_HOSTS_SETUP") != "" || !setup.HasFlake(p.dir) || !p.hasTerminal() {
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
