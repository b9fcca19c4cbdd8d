package steps

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"fediversity.eu/tf-hosts/internal/circuit/language"
)

func ufwRuleType() *Type {
	return &Type{
		Name: "ufw_rule",
		Doc:  "A rule of the firewall ufw. It applies to IPv4 and IPv6, unless an address limits it to one of them. Other rules, and the defaults of the firewall, stay as they are.",
		Attributes: []Attribute{
			{Name: "action", Type: String, Required: true, Identity: true, OneOf: ufwActions(), Doc: "What to do with the connections that match. An existing rule for the same connections is replaced."},
			{Name: "port", Type: String, Identity: true, check: checkUFWPort, same: canonical(ufwPort), Doc: `The destination port: "80", "80/tcp", "80,443/tcp" or "6000:6010/udp". Several ports need a protocol.`},
			{Name: "direction", Type: String, Default: "in", Identity: true, OneOf: []string{"in", "out"}, Doc: "Whether the rule is for incoming or outgoing connections."},
			{Name: "proto", Type: String, Identity: true, OneOf: []string{"tcp", "udp", "ah", "esp", "gre", "igmp", "ipv6"}, Doc: "The protocol of a rule without a port."},
			{Name: "from", Type: String, Default: "any", Identity: true, check: checkUFWAddress, same: canonical(ufwAddress), Doc: `The source: an address, a network, or "any".`},
			{Name: "from_port", Type: String, Identity: true, check: checkUFWPorts, same: canonical(ufwPorts), Doc: `The source port: "80", "80,443" or "6000:6010". Several ports need the protocol tcp or udp.`},
			{Name: "to", Type: String, Default: "any", Identity: true, check: checkUFWAddress, same: canonical(ufwAddress), Doc: `The destination: an address, a network, or "any".`},
			{Name: "interface", Type: String, Identity: true, check: checkInterface, Doc: "The network interface of the connection: the one that it comes in on or, if direction is out, the one that it leaves by."},
			{Name: "out_interface", Type: String, Identity: true, check: checkInterface, Doc: "The network interface that a routed connection leaves by."},
			{Name: "route", Type: Bool, Default: false, Identity: true, Doc: "The rule is for connections that the host forwards."},
			{Name: "log", Type: String, Identity: true, OneOf: []string{"log", "log-all"}, Doc: "Log new connections (log) or all packets (log-all)."},
			{Name: "comment", Type: String, check: checkUFWComment, Doc: "A comment on the rule. If it is not set, an existing comment stays."},
			{Name: "prepend", Type: Bool, Default: false, Inert: true, Doc: "Insert a new rule before all others instead of after them. An existing rule stays in its place."},
			{Name: "enable", Type: Bool, Doc: "Whether the firewall is on. If it is not set, the firewall stays as it is."},
			confirmAfterAttribute(),
			deletedByDefault("removes the rule"),
		},
		subject: func(args Values) string { return "ufw:" + ufwRuleOf(args).String() },
		parse:   parseUFWSubject,
		target:  func(args Values) string { return ufwRuleOf(args).String() },
		check:   checkUFWRule,
		lock:    func(Values) string { return "ufw" }, // ufw rewrites all rules at once
		claims: func(args Values) []language.Claim { // another action for the same connections replaces the rule
			r := ufwRuleOf(args)
			r.action, r.log = "", ""
			return []language.Claim{{Key: "ufw rule" + strings.TrimPrefix(r.String(), "route ") + flag(r.route, " routed")}}
		},

		want: func(s *Step) (Wanted, error) {
			return Wanted{Values: s.Args.only("comment", "enable"), Act: s.early}, nil
		},
		observe: observeUFW,
		saves:   func(*Step, loginFacts, Reading) []item { return ufwItems() },
		grants:  func(args Values) bool { return args.Text("action") == "allow" || args.Text("action") == "limit" },
		change:  changeUFW,
		remove: func(s *Step, _ string) change {
			return change{script: deleteUFWRule, args: ufwRuleOf(s.Args).deletion()}
		},
	}
}

func ufwActions() []string { return []string{"allow", "deny", "reject", "limit"} }

// ufwAddress returns an address or a network as ufw writes it into its rules.
func ufwAddress(s string) string {
	if p, err := netip.ParsePrefix(s); err == nil {
		if p.IsSingleIP() {
			return p.Addr().String()
		}
		return p.Masked().String()
	}
	if a, err := netip.ParseAddr(s); err == nil {
		return a.String()
	}
	return s
}

func checkUFWAddress(v any) string {
	s := v.(string)
	if s == "any" {
		return ""
	}
	p, err := netip.ParsePrefix(s)
	a, err2 := netip.ParseAddr(s)
	switch {
	case err != nil && err2 != nil || a.Zone() != "":
		return fmt.Sprintf(`%q is not an address or a network; for all addresses, write "any"`, s)
	case err == nil && p.Bits() == 0:
		return `for all addresses, write "any"`
	}
	return ""
}

// ufwPorts returns a list of ports in ascending order.
func ufwPorts(s string) string {
	ports := strings.Split(s, ",")
	first := func(p string) int {
		n, _ := strconv.Atoi(strings.Split(p, ":")[0]) // checkUFWPorts refuses others
		return n
	}
	slices.SortFunc(ports, func(a, b string) int { return cmp.Or(first(a)-first(b), strings.Compare(a, b)) })
	return strings.Join(slices.Compact(ports), ",")
}

func checkUFWPorts(v any) string {
	for port := range strings.SplitSeq(v.(string), ",") {
		low, high, isRange := strings.Cut(port, ":")
		from, err := strconv.ParseUint(low, 10, 16)
		to := from
		if isRange && err == nil {
			to, err = strconv.ParseUint(high, 10, 16)
		}
		if err != nil || from == 0 || isRange && to <= from || strings.HasPrefix(low, "0") || strings.HasPrefix(high, "0") {
			return fmt.Sprintf(`%q is not a port; write a number up to 65535, or a range like "6000:6010"`, port)
		}
	}
	return ""
}

// ufwPort returns a port with its protocol in one form.
func ufwPort(s string) string {
	ports, proto, _ := strings.Cut(s, "/")
	return strings.TrimSuffix(ufwPorts(ports)+"/"+proto, "/")
}

func checkUFWPort(v any) string {
	ports, proto, hasProto := strings.Cut(v.(string), "/")
	switch {
	case hasProto && proto != "tcp" && proto != "udp":
		return fmt.Sprintf("%q is not a port with a protocol; write for example %q", v, ports+"/tcp")
	case !hasProto && strings.ContainsAny(ports, ",:"):
		return fmt.Sprintf("several ports need a protocol; write for example %q", ports+"/tcp")
	}
	return checkUFWPorts(ports)
}

func checkInterface(v any) string {
	return matches(`^[A-Za-z0-9][A-Za-z0-9_.:@-]{0,14}\+?$`, "%q is not the name of a network interface")(v)
}

func checkUFWComment(v any) string {
	if strings.Contains(v.(string), "'") {
		return "ufw does not support a ' in a comment"
	}
	return checkOneLine(v)
}

func checkUFWRule(args Values, errs *ArgumentErrors) {
	proto := ufwRuleOf(args).proto
	switch {
	case args["port"] != nil && args["proto"] != nil:
		errs.add("proto", `write the protocol after the port: port = "80/tcp"`)
	case !args.Has("from_port") || args.IsUnknown("proto") || args.IsUnknown("port"):
	case strings.ContainsAny(args.Text("from_port"), ",:") && proto != "tcp" && proto != "udp":
		errs.add("from_port", `several ports need the protocol tcp or udp, in port = "80/tcp" or in proto`)
	case proto != "any" && proto != "tcp" && proto != "udp":
		errs.add("from_port", "%s has no ports", proto)
	}
	from, to := cmp.Or(args.Text("from"), "any"), cmp.Or(args.Text("to"), "any")
	if from != "any" && to != "any" && strings.Contains(from, ":") != strings.Contains(to, ":") {
		errs.add("to", "from and to cannot mix IPv4 and IPv6")
	}
	switch {
	case args.Flag("route") && args.Text("direction") == "out":
		errs.add("direction", "a routed connection has no direction; use interface and out_interface")
	case args["out_interface"] != nil && !args.Flag("route") && !args.IsUnknown("route"):
		errs.add("out_interface", `only for route = true; with direction = "out", use interface`)
	}
}

func parseUFWSubject(subject string) (Values, bool) {
	text, ok := strings.CutPrefix(subject, "ufw:")
	args := Values{}
	words := strings.Fields(text)
	next := func() string {
		if len(words) == 0 {
			return ""
		}
		w := words[0]
		words = words[1:]
		return w
	}
	port, proto, side := "port", "", "interface"
	for len(words) > 0 && ok {
		switch w := next(); {
		case w == "route":
			args["route"] = true
		case slices.Contains(ufwActions(), w):
			args["action"] = w
		case w == "in" || w == "out" && args.Flag("route"):
			side = map[string]string{"in": "interface", "out": "out_interface"}[w]
		case w == "out":
			args["direction"], side = w, "interface"
		case w == "on":
			args[side] = next()
		case w == "log" || w == "log-all":
			args["log"] = w
		case w == "proto":
			proto = next()
		case w == "from" || w == "to":
			args[w], port = next(), map[string]string{"from": "from_port", "to": "port"}[w]
		case w == "port":
			args[port] = next()
		default:
			ok = false
		}
	}
	if args["port"] != nil && proto != "" {
		args["port"] = args.Text("port") + "/" + proto
	} else if proto != "" {
		args["proto"] = proto
	}
	return args, ok && ufwRuleType().Check(args) == nil
}

// ufwRule is a rule in one form, whether it comes from arguments or from the files of ufw.
type ufwRule struct {
	route                    bool
	action, log              string
	in, out                  bool
	inOn, outOn              string
	proto                    string
	from, fromPort, to, port string
}

func ufwRuleOf(args Values) ufwRule {
	port, proto, _ := strings.Cut(args.Text("port"), "/")
	r := ufwRule{
		route: args.Flag("route"), action: args.Text("action"), log: args.Text("log"), proto: cmp.Or(proto, args.Text("proto"), "any"),
		from: ufwAddress(cmp.Or(args.Text("from"), "any")), fromPort: cmp.Or(ufwPorts(args.Text("from_port")), "any"),
		to: ufwAddress(cmp.Or(args.Text("to"), "any")), port: cmp.Or(ufwPorts(port), "any"),
	}
	switch {
	case r.route:
		r.inOn, r.outOn = args.Text("interface"), args.Text("out_interface")
	case args.Text("direction") == "out":
		r.out, r.outOn = true, args.Text("interface")
	default:
		r.in, r.inOn = true, args.Text("interface")
	}
	return r
}

// words returns the rule as arguments of ufw, without "route".
func (r ufwRule) words() []string {
	w := []string{r.action}
	add := func(is bool, words ...string) {
		if is {
			w = append(w, words...)
		}
	}
	add(r.in || r.inOn != "", "in")
	add(r.inOn != "", "on", r.inOn)
	add(r.out || r.outOn != "", "out")
	add(r.outOn != "", "on", r.outOn)
	add(r.log != "", r.log)
	add(r.proto != "any", "proto", r.proto)
	add(true, "from", r.from)
	add(r.fromPort != "any", "port", r.fromPort)
	add(true, "to", r.to)
	add(r.port != "any", "port", r.port)
	return w
}

// prefix returns what comes before the command in the arguments of ufw.
func (r ufwRule) prefix() []string {
	if r.route {
		return []string{"route"}
	}
	return nil
}

// deletion returns the arguments of ufw that delete the rule.
func (r ufwRule) deletion() []string {
	return slices.Concat([]string{"--force"}, r.prefix(), []string{"delete"}, r.words())
}

func (r ufwRule) String() string { return strings.Join(append(r.prefix(), r.words()...), " ") }

// Reading

var readUFW = loadScript("ufw/read.sh")

func observeUFW(steps []*Step) query {
	state := flag(slices.ContainsFunc(steps, func(s *Step) bool { return s.Args.Has("enable") }), "state")
	return query{script: readUFW, args: []string{state}, read: func(out string) ([]Reading, error) {
		if !strings.HasSuffix(out, ".\n") {
			return nil, errAnswer
		}
		h := parseUFW(out)
		readings := make([]Reading, len(steps))
		for i, s := range steps {
			readings[i] = h.reading(s)
		}
		return readings, nil
	}}
}

// ufwHost is what the files of ufw contain.
type ufwHost struct {
	v4, v6     map[string]string // comments by rule
	ipv6       bool
	state      string // on, off, or empty if it was not printed
	unreadable string // a file that only root can read
}

func parseUFW(out string) ufwHost {
	h := ufwHost{v4: make(map[string]string), v6: make(map[string]string)}
	for line := range strings.Lines(out) {
		kind, rest, _ := strings.Cut(strings.TrimRight(line, "\n"), " ")
		switch kind {
		case "v6":
			h.ipv6 = true
		case "on", "off":
			h.state = kind
		case "u":
			h.unreadable = rest
		case "4", "6":
			if rule, comment, ok := parseUFWRule(rest); ok {
				map[string]map[string]string{"4": h.v4, "6": h.v6}[kind][rule.String()] = comment
			}
		}
	}
	return h
}

// parseUFWRule parses a rule in a file of ufw: action, protocol, destination port and address, source port and
// address, direction, comment. A rule of an application profile has two more fields, and no step makes one.
func parseUFWRule(s string) (r ufwRule, comment string, ok bool) {
	w := strings.Fields(s)
	if n := len(w); n > 0 && strings.HasPrefix(w[n-1], "comment=") {
		text, err := hex.DecodeString(strings.TrimPrefix(w[n-1], "comment="))
		if err != nil {
			return r, "", false
		}
		comment, w = string(text), w[:n-1]
	}
	if len(w) != 7 {
		return r, "", false
	}
	address := func(s string) string {
		if s == "0.0.0.0/0" || s == "::/0" {
			return "any"
		}
		return ufwAddress(s)
	}
	action, routed := strings.CutPrefix(w[0], "route:")
	action, log, _ := strings.Cut(action, "_")
	r = ufwRule{
		route: routed, action: action, log: log, proto: w[1],
		port: ufwPorts(w[2]), to: address(w[3]), fromPort: ufwPorts(w[4]), from: address(w[5]),
	}
	for side := range strings.SplitSeq(w[6], "!") {
		way, on, _ := strings.Cut(side, "_")
		switch way {
		case "in":
			r.in, r.inOn = !routed, on
		case "out":
			r.out, r.outOn = !routed, on
		}
	}
	return r, comment, true
}

func (h ufwHost) reading(s *Step) Reading {
	if h.unreadable != "" {
		return Reading{Err: fmt.Errorf("only root can read %s; set become = true", h.unreadable)}
	}
	rule := ufwRuleOf(s.Args)
	comment, in4 := h.v4[rule.String()]
	comment6, in6 := h.v6[rule.String()]
	r := Reading{}
	switch {
	case strings.Contains(rule.from+rule.to, ":"):
		r.Exists, comment = in6, comment6
	case rule.from != "any" || rule.to != "any" || !h.ipv6, rule.proto == "igmp" || rule.proto == "ipv6": // protocols of IPv4
		r.Exists = in4
	default:
		r.Exists = in4 && in6
	}
	if !r.Exists {
		return r
	}
	r.Values = Values{"comment": comment}
	if h.state != "" {
		r.Values["enable"] = h.state == "on"
	}
	return r
}

// Writing

var (
	ufwScript     = loadScript("ufw/change.sh")
	deleteUFWRule = loadScript("ufw/remove.sh")
)

func changeUFW(s *Step, plan Plan) change {
	args, script := []string{""}, ufwScript
	if s.early { // the first matching rule counts, so it has to move behind the rules of earlier steps
		plan.Action, script = Create, "ufw "+quoteAll(ufwRuleOf(s.Args).deletion())+" >/dev/null || exit\n"+script
	}
	if s.Args.Has("enable") {
		args[0] = map[bool]string{true: "on", false: "off"}[s.Args.Flag("enable")]
	}
	if plan.Action == Create || plan.changes("comment") {
		rule := ufwRuleOf(s.Args)
		args = append(args, rule.prefix()...)
		if s.Args.Flag("prepend") && plan.Action == Create {
			args = append(args, "prepend")
		}
		args = append(args, rule.words()...)
		if s.Args.Has("comment") {
			args = append(args, "comment", s.Args.Text("comment"))
		}
	}
	return change{script: script, args: args}
}
