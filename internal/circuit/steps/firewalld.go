package steps

import (
	"fmt"
	"slices"
	"strings"
)

func firewalldType() *Type {
	return &Type{
		Name: "firewalld",
		Doc:  "An entry in a zone of firewalld, in the running and the permanent configuration. firewalld must be running. Set one of service, port and rich_rule.",
		Attributes: []Attribute{
			{Name: "service", Type: String, Identity: true, check: checkFirewalldName, Doc: `The name of a service in firewalld, such as "https".`},
			{Name: "port", Type: String, Identity: true, check: checkFirewalldPort, Doc: `A port or a range with its protocol: "8080/tcp" or "60000-61000/udp".`},
			{Name: "rich_rule", Type: String, Identity: true, check: checkSetting, Doc: "A rule as in firewalld.richlanguage(5)."},
			{Name: "zone", Type: String, Identity: true, check: checkFirewalldName, Doc: "The zone. If it is not set, the default zone of the host is used."},
			confirmAfterAttribute(),
			deletedByDefault("removes the entry, if the step created it"),
		},
		subject: func(args Values) string { return "firewalld:" + strings.TrimPrefix(firewalldTarget(args), " ") },
		parse: func(subject string) (Values, bool) {
			text, ok := strings.CutPrefix(subject, "firewalld:")
			kind, value, _ := strings.Cut(text, " ")
			args := Values{}
			if !slices.Contains(firewalldKinds(), kind) {
				args["zone"] = kind
				kind, value, _ = strings.Cut(value, " ")
			}
			args[kind] = value
			return args, ok && slices.Contains(firewalldKinds(), kind) && firewalldType().Check(args) == nil
		},
		target: firewalldTarget,
		check:  func(args Values, errs *ArgumentErrors) { checkExactlyOne(args, errs, firewalldKinds()...) },
		lock:   func(Values) string { return "firewalld" },

		observe: each(readFirewalld, func(s *Step) []string { return firewalldOptions(s.Args, "query") }, parseExists),
		saves: func(s *Step, _ loginFacts, _ Reading) []item {
			options := firewalldOptions(s.Args, "")
			return []item{append(item{"firewalld", strings.TrimLeft(options[0], "-")}, options[1:]...)}
		},
		grants: func(args Values) bool {
			return !args.Has("rich_rule") || strings.Contains(args.Text("rich_rule"), "accept")
		},
		change: func(s *Step, _ Plan) change {
			query := "is=" + quote(quoteAll(firewalldOptions(s.Args, "query"))) + "\n"
			return change{script: query + noteNewEntry + changeFirewalld, args: firewalldOptions(s.Args, "add")}
		},
		remove: func(s *Step, _ string) change {
			return change{script: "command -v firewall-cmd >/dev/null || exit 0\n" + onlyIfMade + changeFirewalld, args: firewalldOptions(s.Args, "remove")}
		},
	}
}

func firewalldKinds() []string { return []string{"service", "port", "rich_rule"} }

func firewalldEntry(args Values) (kind, value string) {
	for _, kind := range firewalldKinds() {
		if args.Has(kind) {
			return kind, args.Text(kind)
		}
	}
	return "", ""
}

func firewalldTarget(args Values) string {
	kind, value := firewalldEntry(args)
	return args.Text("zone") + " " + kind + " " + value
}

// firewalldOptions returns the options of firewall-cmd for an entry: do is query, add or remove.
func firewalldOptions(args Values, do string) []string {
	kind, value := firewalldEntry(args)
	options := []string{"--" + do + "-" + strings.ReplaceAll(kind, "_", "-") + "=" + value}
	if args.Has("zone") {
		options = append(options, "--zone="+args.Text("zone"))
	}
	return options
}

var checkFirewalldName = matches(`^[A-Za-z0-9_][A-Za-z0-9_./-]*$`, "%q is not a name in firewalld")

func checkFirewalldPort(v any) string {
	ports, proto, _ := strings.Cut(v.(string), "/")
	if !slices.Contains([]string{"tcp", "udp", "sctp", "dccp"}, proto) || strings.ContainsAny(ports, ",:") || checkUFWPorts(strings.Replace(ports, "-", ":", 1)) != "" {
		return fmt.Sprintf(`%q is not a port with a protocol; write for example "8080/tcp" or "60000-61000/udp"`, v)
	}
	return ""
}

var (
	readFirewalld   = loadScript("firewalld/read.sh")
	noteNewEntry    = loadScript("firewalld/new.sh")
	changeFirewalld = loadScript("firewalld/change.sh")
)
