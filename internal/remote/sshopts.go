package remote

import (
	"errors"
	"fmt"
	"net"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"golang.org/x/crypto/ssh"
)

// The origins of an option in errors.
const (
	whereOptions = "ssh_opts"
	whereConfig  = "OpenSSH configuration"
	whereTarget  = "target"
)

// option is an OpenSSH option: an entry of ssh_opts, or a line that "ssh -G" prints.
type option struct {
	text  string // the entry of ssh_opts
	name  string
	key   string // the name in lower case
	words []string
	where string
}

func (o option) invalid(reason string) error {
	return &OptionError{Name: o.name, Where: o.where, Reason: reason}
}

// CheckOptions checks ssh_opts. The error joins an *OptionError for each option that is not
// valid or not supported.
func CheckOptions(opts []string) error {
	_, err := parseOptions(opts)
	return err
}

// parseOptions returns the options that have an effect on a connection.
func parseOptions(opts []string) ([]option, error) {
	var (
		parsed []option
		errs   []error
	)
	for _, text := range opts {
		o, err := parseOption(text)
		if err == nil {
			err = new(Settings).set(o)
		}
		switch {
		case err == nil:
			parsed = append(parsed, o)
		case errors.Is(err, errUnsupported) && o.canBeIgnored():
		case errors.Is(err, errUnsupported):
			errs = append(errs, o.invalid(err.Error()))
		default:
			errs = append(errs, err)
		}
	}
	return parsed, errors.Join(errs...)
}

func parseOption(text string) (option, error) {
	o := option{text: text, name: text, where: whereOptions}
	text = strings.TrimSpace(text)
	end := strings.IndexAny(text, "= \t")
	switch {
	case strings.HasPrefix(text, "-"):
		return o, o.invalid(`write it as "Key=Value", without "-o"`)
	case strings.ContainsAny(o.text, "\r\n\x00"):
		return o, o.invalid("it contains a line break")
	case end <= 0:
		return o, o.invalid(`write it as "Key=Value"`)
	}
	o.name, o.key = text[:end], strings.ToLower(text[:end])
	value := strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(text[end:]), "="))
	if o.words = []string{value}; o.key != "proxycommand" { // a shell reads that one with its quotes
		o.words = splitWords(value)
	}
	switch {
	case len(o.words) == 0 || o.words[0] == "":
		return o, o.invalid("the value is missing")
	case o.key == "user":
		return o, o.invalid("set username instead")
	case o.key == "stricthostkeychecking" && isNo(value):
		return o, o.invalid("tf-hosts never accepts a changed host key; remove this option and set host_key")
	}
	return o, nil
}

// splitWords splits a value at spaces outside of quotes.
func splitWords(value string) []string {
	words := regexp.MustCompile(`"[^"]*"|'[^']*'|\S+`).FindAllString(value, -1)
	for i, word := range words {
		words[i] = strings.Trim(word, `"'`)
	}
	return words
}

// canBeIgnored reports whether ssh_opts may contain an option without an effect here. An
// option that would change the connection may have only the value that tf-hosts uses.
func (o option) canBeIgnored() bool {
	value := strings.ToLower(o.words[0])
	switch o.key {
	case "addkeystoagent", "canonicalizehostname", "controlmaster", "controlpersist", "forwardx11",
		"forwardx11trusted", "gssapiauthentication", "hostbasedauthentication", "kbdinteractiveauthentication",
		"nohostauthenticationforlocalhost", "passwordauthentication", "permitlocalcommand", "requesttty", "updatehostkeys",
		"verifyhostkeydns":
		return value == "no"
	case "batchmode", "clearallforwardings":
		return value == "yes"
	case "compression": // copies are compressed where that helps
		return true
	case "controlpath":
		return value == "none"
	case "preferredauthentications":
		return value == "publickey"
	case "casignaturealgorithms", "channeltimeout", "checkhostip", "enableescapecommandline", "escapechar", "exitonforwardfailure",
		"fingerprinthash", "forwardx11timeout", "gssapiclientidentity", "gssapidelegatecredentials", "gssapikexalgorithms",
		"gssapikeyexchange", "gssapirenewalforcesrekey", "gssapiserveridentity", "gssapitrustdns", "hashknownhosts", "ipqos",
		"loglevel", "logverbose", "numberofpasswordprompts", "obscurekeystroketiming", "refuseconnection", "rekeylimit",
		"requiredrsasize", "streamlocalbindmask", "streamlocalbindunlink", "syslogfacility", "tcpkeepalive", "versionaddendum",
		"visualhostkey", "warnweakcrypto", "xauthlocation":
		return true
	}
	return false
}

// errUnsupported is returned by set for an option that has no effect on a connection.
var errUnsupported = errors.New("ssh_opts does not support this option or value")

// set applies an option. Tokens and "~" stay as they are; see expand.
func (s *Settings) set(o option) error {
	word := o.words[0]
	var err error
	switch o.key {
	case "hostname":
		s.HostName = unbracket(strings.Join(o.words, " "))
		err = checkHost(strings.ReplaceAll(s.HostName, "%h", "h"))
	case "user":
		s.User = word
		err = checkUser(word)
	case "port":
		s.Port, err = parsePort(strings.Join(o.words, " "))
	case "proxyjump":
		s.Jumps, err = parseJump(strings.Join(o.words, " "))
	case "proxycommand":
		s.ProxyCommand = word
		_, err = expandTokens(word, map[string]string{"%h": "", "%n": "", "%p": "", "%r": ""})
	case "connecttimeout":
		s.ConnectTimeout, err = parseTime(word)
	case "connectionattempts":
		s.ConnectionAttempts, err = parseCount(word)
	case "serveraliveinterval":
		s.ServerAliveInterval, err = parseTime(word)
	case "serveralivecountmax":
		s.ServerAliveCountMax, err = parseCount(word)
	case "addressfamily":
		s.AddressFamily, err = oneOf(word, "any", "inet", "inet6")
	case "bindaddress":
		s.BindAddress = word
	case "identityfile":
		s.IdentityFiles = append(s.IdentityFiles, word)
	case "certificatefile":
		s.CertificateFiles = append(s.CertificateFiles, word)
	case "identitiesonly":
		_, err = oneOf(word, "yes", "true", "no", "off", "false")
		s.IdentitiesOnly = !isNo(word)
	case "identityagent":
		s.IdentityAgent = word
	case "forwardagent":
		if s.ForwardAgent = word; isNo(word) {
			s.ForwardAgent = ""
		} else if strings.EqualFold(word, "yes") || strings.EqualFold(word, "true") {
			s.ForwardAgent = "yes"
		}
	case "pkcs11provider":
		s.lacking = append(s.lacking, "PKCS11Provider is not supported: load the token into the agent with ssh-add -s "+word)
		return errUnsupported
	case "controlpath":
		s.lacking = append(s.lacking, "tf-hosts logs in by itself, and does not use the connection of a ControlMaster")
		return errUnsupported
	case "pubkeyauthentication":
		s.noPublicKey = isNo(word)
		if o.where == whereOptions && s.noPublicKey {
			return errUnsupported
		}
	case "userknownhostsfile":
		s.UserKnownHostsFiles = o.words
	case "globalknownhostsfile":
		s.GlobalKnownHostsFiles = o.words
	case "revokedhostkeys":
		s.RevokedHostKeys = o.words
	case "hostkeyalias":
		s.HostKeyAlias = word
	case "stricthostkeychecking":
		word, err = oneOf(word, "yes", "true", "ask", "accept-new", "no", "off", "false")
		s.StrictHostKeyChecking = word == "yes" || word == "true"
	case "hostkeyalgorithms":
		s.HostKeyAlgorithms, err = algorithms(word, func(a ssh.Algorithms) []string { return a.HostKeys })
	case "kexalgorithms":
		s.KexAlgorithms, err = algorithms(word, func(a ssh.Algorithms) []string { return a.KeyExchanges })
	case "ciphers":
		s.Ciphers, err = algorithms(word, func(a ssh.Algorithms) []string { return a.Ciphers })
	case "macs":
		s.MACs, err = algorithms(word, func(a ssh.Algorithms) []string { return a.MACs })
	case "pubkeyacceptedalgorithms":
		s.PubkeyAcceptedAlgorithms, err = algorithms(word, func(a ssh.Algorithms) []string { return a.PublicKeyAuths })

	// If tf-hosts ignored these, it would not make the connection that the user wants.
	case "knownhostscommand":
		if !strings.EqualFold(word, "none") {
			err = errors.New("KnownHostsCommand is not supported; set host_key instead")
		}
	case "proxyusefdpass":
		if !isNo(word) {
			err = errors.New("ProxyUseFdpass is not supported")
		}
	default:
		return errUnsupported
	}
	if err != nil {
		return o.invalid(err.Error())
	}
	return nil
}

func oneOf(word string, allowed ...string) (string, error) {
	word = strings.ToLower(word)
	if !slices.Contains(allowed, word) {
		return "", fmt.Errorf("invalid value %q: must be one of %s", word, strings.Join(allowed, ", "))
	}
	return word, nil
}

func isNo(s string) bool {
	return slices.Contains([]string{"no", "off", "false"}, strings.ToLower(s))
}

func parseCount(s string) (int, error) {
	n, err := strconv.Atoi(s)
	if err != nil || n < 1 {
		return 0, fmt.Errorf("invalid number %q: must be at least 1", s)
	}
	return n, nil
}

func parsePort(s string) (int, error) {
	port, err := strconv.ParseUint(s, 10, 16)
	if err != nil || port == 0 {
		return 0, fmt.Errorf("invalid port %q: must be 1 to 65535", s)
	}
	return int(port), nil
}

// parseTime reads a time such as "90" or "1m30s". "none" is 0.
func parseTime(s string) (time.Duration, error) {
	text := strings.ToLower(s)
	if text == "none" {
		return 0, nil
	}
	if text != "" && text[len(text)-1] <= '9' {
		text += "s"
	}
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return 0, fmt.Errorf("invalid time %q: write it as 90 or 1m30s", s)
	}
	return d, nil
}

// algorithms returns the supported algorithms of an OpenSSH list. The prefixes "+", "-" and
// "^" change the default list.
func algorithms(value string, of func(ssh.Algorithms) []string) ([]string, error) {
	usual := of(ssh.SupportedAlgorithms())
	all := slices.Concat(usual, of(ssh.InsecureAlgorithms()))
	list := strings.TrimLeft(value, "+-^")
	var named []string
	for pattern := range strings.SplitSeq(list, ",") {
		for _, a := range all {
			if ok, _ := path.Match(pattern, a); ok && !slices.Contains(named, a) {
				named = append(named, a)
			}
		}
	}
	rest := slices.DeleteFunc(usual, func(a string) bool { return slices.Contains(named, a) })
	switch value[:len(value)-len(list)] {
	case "+":
		named = slices.Concat(rest, named)
	case "^":
		named = slices.Concat(named, rest)
	case "-":
		named = rest
	}
	if len(named) == 0 {
		return nil, fmt.Errorf("none of the algorithms %q is supported", value)
	}
	return named, nil
}

// parseJump reads the value of ProxyJump.
func parseJump(value string) ([]Hop, error) {
	if strings.EqualFold(value, "none") {
		return nil, nil
	}
	var hops []Hop
	for part := range strings.SplitSeq(value, ",") {
		rest, isURI := strings.CutPrefix(part, "ssh://")
		if isURI {
			rest = strings.TrimSuffix(rest, "/")
		}
		var h Hop
		if i := strings.LastIndexByte(rest, '@'); i >= 0 {
			h.User, rest = rest[:i], rest[i+1:]
			if h.User == "" {
				return nil, fmt.Errorf("invalid jump host %q: the user is empty", part)
			}
		}
		h.Host = rest
		if host, port, err := net.SplitHostPort(rest); err == nil {
			if h.Port, err = parsePort(port); err != nil {
				return nil, fmt.Errorf("invalid jump host %q: %w", part, err)
			}
			h.Host = host
		}
		h.Host = unbracket(h.Host)
		if err := errors.Join(checkUser(h.User), checkHost(strings.ReplaceAll(h.Host, "%h", "h"))); err != nil {
			return nil, fmt.Errorf("invalid jump host %q: %w", part, err)
		}
		hops = append(hops, h)
	}
	return hops, nil
}

func unbracket(host string) string {
	if inner, ok := strings.CutPrefix(host, "["); ok {
		if inner, ok = strings.CutSuffix(inner, "]"); ok {
			return inner
		}
	}
	return host
}

// checkHost refuses the names that ssh refuses, because a shell or an option parser could
// take them for something else (CVE-2023-51385).
func checkHost(host string) error {
	switch {
	case host == "":
		return errors.New("the host is empty")
	case host[0] == '-':
		return fmt.Errorf("invalid host %q: it begins with a dash", host)
	case strings.ContainsAny(host, "'`\"$\\;&<>|(){}/@,[]"), strings.ContainsFunc(host, unicode.IsSpace), strings.ContainsFunc(host, unicode.IsControl):
		return fmt.Errorf("invalid host %q: must be a name or an address", host)
	case strings.Count(host, ":") == 1:
		return fmt.Errorf(`invalid host %q: set the port in ssh_opts, as "Port=…"`, host)
	}
	return nil
}

// checkUser refuses user names that a shell could read as more than one word. A stored step
// can contain the name, and a ProxyCommand can use it as %r.
func checkUser(name string) error {
	switch {
	case strings.HasPrefix(name, "-"):
		return fmt.Errorf("invalid user %q: it begins with a dash", name)
	case strings.ContainsAny(name, "'`\"$;&<>|(){}"), strings.ContainsFunc(name, unicode.IsControl), strings.HasSuffix(name, `\`), strings.Contains(name, " -"):
		return fmt.Errorf("invalid user %q: it contains characters that a shell could run", name)
	}
	return nil
}
