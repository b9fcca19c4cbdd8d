package setup

import (
	"cmp"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// This file translates the settings of colmena and deploy-rs. nix.Describe returns them in these forms.

// hiveMeta describes a whole hive, or all of deploy.nodes.
type hiveMeta struct {
	Names []string `json:"names"`
	// AllowApplyAll and MachinesFile are in colmena's meta.
	AllowApplyAll *bool  `json:"allowApplyAll"`
	MachinesFile  string `json:"machinesFile"`
	// Unknown lists settings that tf-hosts does not know.
	Unknown []string `json:"unknown"`
}

// colmenaNode is the option "deployment" of a node (src/nix/hive/options.nix in colmena).
type colmenaNode struct {
	TargetHost, TargetUser                                      string // null is ""
	TargetPort                                                  int
	SSHOptions, Tags, PrivilegeEscalationCommand                []string
	BuildOnTarget, AllowLocalDeployment, ReplaceUnknownProfiles bool
	// Keys have no text. A key without another source has one.
	Keys map[string]struct {
		KeyFile, Path, User, Group, Permissions, UploadAt string
		KeyCommand                                        []string
	}
}

// deployNode has the settings of the NixOS profile of a node, merged with those of the node and of all nodes
// (make_deploy_data in src/lib.rs of deploy-rs).
type deployNode struct {
	// Profile is the name of the NixOS profile, or "" if there is none.
	Profile                                                  string
	OtherProfiles, SSHOpts                                   []string
	Hostname, SSHUser, User, Sudo, TempPath, ProfilePath     string
	FastConnection, AutoRollback, MagicRollback, RemoteBuild bool
	ConfirmTimeout, ActivationTimeout                        int
}

// flakeNode is a node of colmena or deploy-rs, in the terms of the setup file.
type flakeNode struct {
	// conf is its nixos_conf.
	conf string
	// ssh has no Host if the tool does not deploy the node over SSH.
	ssh    sshEntry
	tags   []string
	keys   map[string]tfhosts.Key
	runner tfhosts.NodeSettings
	// local is allowLocalDeployment.
	local bool
	// notNixOS means that no profile of the node is a NixOS system.
	notNixOS bool
	// notes name the settings that have no effect.
	notes []string
	// unread is the reason why the settings are missing. With mayGuess, an address in the setup file or in SSH_NODES is
	// enough to use the node.
	unread   error
	mayGuess bool
	// deferred takes the place of unread while machines are missing; see tfhosts.SetupNode.
	deferred error
}

// translate returns the node for a description. checkOptions may be nil.
func translate(conf string, description json.RawMessage, checkOptions func([]string) error) (*flakeNode, error) {
	var d struct {
		Colmena *colmenaNode
		Deploy  *deployNode
		Unknown []string
	}
	if err := json.Unmarshal(description, &d); err != nil {
		return nil, fmt.Errorf("reading the settings: %w", err)
	}
	n := &flakeNode{conf: conf}
	if d.Colmena != nil {
		n.fromColmena(*d.Colmena)
	} else if d.Deploy != nil {
		n.fromDeploy(*d.Deploy)
	}
	n.ssh.SSHOpts.options = slices.DeleteFunc(n.ssh.SSHOpts.options, func(option string) bool {
		refused := checkOptions != nil && checkOptions([]string{option}) != nil
		if refused {
			n.notef("the SSH option %q is not supported and is left out", option)
		}
		return refused
	})
	for _, name := range d.Unknown {
		n.notef("tf-hosts does not know the setting %s, and ignores it", name)
	}
	return n, nil
}

func (n *flakeNode) notef(format string, args ...any) {
	n.notes = append(n.notes, fmt.Sprintf(format, args...))
}

func (n *flakeNode) fromColmena(d colmenaNode) {
	if d.TargetPort != 0 { // colmena puts it last, and the first value counts
		d.SSHOptions = append(d.SSHOptions, "-p", strconv.Itoa(d.TargetPort))
	}
	n.setLogin(d.TargetUser, d.TargetHost, d.SSHOptions)
	n.tags = d.Tags
	n.runner.Substitute = new(true) // as "colmena apply" without --no-substitute
	if d.BuildOnTarget {
		n.runner.BuildOn = "target"
	}
	if !d.ReplaceUnknownProfiles {
		n.runner.ReplaceUnknown = new(false)
	}
	switch become := d.PrivilegeEscalationCommand; {
	case len(become) == 0:
		n.runner.Become = []string{"env"}
	case !slices.Equal(become, []string{"sudo", "-H", "--"}): // colmena's default
		n.runner.Become = become
	}
	n.local = d.AllowLocalDeployment
	n.keys = map[string]tfhosts.Key{}
	for name, k := range d.Keys {
		key := tfhosts.Key{File: k.KeyFile, Command: k.KeyCommand, Path: k.Path, Owner: k.User, Group: k.Group, Mode: k.Permissions}
		if k.UploadAt == "post-activation" {
			key.When = tfhosts.KeyAfter
		}
		n.keys[name] = key
	}
}

const systemProfile = "/nix/var/nix/profiles/system"

func (n *flakeNode) fromDeploy(d deployNode) {
	if n.notNixOS = d.Profile == ""; n.notNixOS {
		n.notef("left out, because it has no NixOS system")
		return
	}
	for _, name := range d.OtherProfiles {
		n.notef("the profile %q is left out, because tf-hosts deploys only a NixOS system", name)
	}
	n.setLogin(d.SSHUser, d.Hostname, d.SSHOpts)
	n.runner.Substitute = new(!d.FastConnection)
	n.runner.Limits.Activate = d.ActivationTimeout
	if d.ConfirmTimeout > 0 {
		n.runner.Limits.Guard = max(d.ConfirmTimeout, 5) // the minimum of the schema
	}
	if d.RemoteBuild {
		n.runner.BuildOn = "target"
	}
	if !d.MagicRollback {
		n.runner.Guard = new(false)
	}
	if d.AutoRollback {
		n.runner.OnDegraded = "rollback"
	} else {
		n.notef("autoRollback = false keeps a system whose units fail, but a host still rolls back if the activation itself fails")
	}
	if d.Sudo != "" {
		n.runner.Become = append(strings.Fields(d.Sudo), "root")
	}
	if d.User != "" && d.User != "root" {
		n.notef("user = %q has no effect, because only root can activate a NixOS system", d.User)
	}
	if cmp.Or(d.ProfilePath, systemProfile) != systemProfile {
		n.notef("profilePath has no effect: tf-hosts always uses %s", systemProfile)
	}
	if d.TempPath != "" {
		n.notef("tempPath has no effect, because tf-hosts keeps its files in /var/lib and /run")
	}
}

// sshFlags are the flags of ssh that stand for an option. The options that end in "=" take the value of the flag. An
// empty one makes no difference for a deploy.
func sshFlags() map[byte]string {
	return map[byte]string{
		'4': "AddressFamily=inet", '6': "AddressFamily=inet6", 'A': "ForwardAgent=yes", 'a': "ForwardAgent=no",
		'b': "BindAddress=", 'c': "Ciphers=", 'i': "IdentityFile=", 'J': "ProxyJump=", 'l': "User=", 'm': "MACs=", 'p': "Port=",
		'C': "", 'n': "", 'q': "", 'T': "", 't': "", 'v': "", 'X': "", 'x': "", 'Y': "", 'y': "",
	}
}

// setLogin sets the login of "ssh USER@HOST ARGUMENTS". user may be empty.
func (n *flakeNode) setLogin(user, host string, arguments []string) {
	inHost, host, _ := cutUser(host)
	n.ssh.Host, user = host, cmp.Or(user, inHost)
	for _, option := range n.sshOptions(arguments) {
		switch key, value, _ := cutOption(option); {
		case strings.EqualFold(key, "User"):
			user = cmp.Or(user, value)
		case strings.EqualFold(key, "IdentityFile") && n.ssh.KeyFile == "" && filepath.IsLocal(value) && !strings.ContainsAny(value, "~%$"):
			n.ssh.KeyFile = value // which starts at the setup, and not at the current directory
		default:
			n.ssh.SSHOpts.options = append(n.ssh.SSHOpts.options, option)
		}
	}
	n.ssh.Username = loginName(cmp.Or(user, tfhosts.OwnLogin))
}

// sshOptions translates arguments of ssh into options.
func (n *flakeNode) sshOptions(arguments []string) (options []string) {
	for i := 0; i < len(arguments); i++ {
		flags, ok := strings.CutPrefix(arguments[i], "-")
		if !ok {
			n.notef("the SSH argument %q is not supported and is left out", arguments[i])
		}
		for ok && flags != "" {
			flag, value := flags[0], ""
			if flags = flags[1:]; strings.IndexByte("BbcDEeFIiJLlmOoPpQRSWw", flag) >= 0 { // see ssh(1)
				if value, flags = strings.TrimSpace(flags), ""; value == "" && i+1 < len(arguments) {
					i++
					value = arguments[i]
				}
			}
			switch option, known := sshFlags()[flag]; {
			case !known && flag != 'o':
				n.notef("the SSH argument %q is not supported and is left out", strings.TrimSpace("-"+string(flag)+" "+value))
			case option+value != "":
				options = append(options, option+value)
			}
		}
	}
	return options
}
