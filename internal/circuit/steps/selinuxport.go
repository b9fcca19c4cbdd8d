package steps

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

func selinuxPortType() *Type {
	return &Type{
		Name: "selinux_port",
		Doc:  "The SELinux type of a port, so that a confined service can listen there. On a host without SELinux, the step does nothing.",
		Attributes: []Attribute{
			{Name: "port", Type: String, Required: true, Identity: true, check: checkSELinuxPort, Doc: `A port or a range: "8081" or "9000-9010".`},
			{Name: "protocol", Type: String, Default: "tcp", Identity: true, OneOf: []string{"tcp", "udp", "sctp", "dccp"}, Doc: "The protocol."},
			{Name: "setype", Type: String, Required: true, check: matches(`^[A-Za-z][A-Za-z0-9_]*$`, "%q is not an SELinux type"), Doc: `The type, such as "http_port_t".`},
			onRemove("removes the type from the port"),
		},
		subject: func(args Values) string { return "selinux-port:" + selinuxPort(args) },
		parse: func(subject string) (Values, bool) {
			port, ok := strings.CutPrefix(subject, "selinux-port:")
			port, protocol, _ := strings.Cut(port, "/")
			args := Values{"port": port, "protocol": protocol, "setype": "any_t"}
			ok = ok && selinuxPortType().Check(args) == nil
			delete(args, "setype")
			return args, ok
		},
		target: selinuxPort,
		lock:   func(Values) string { return "selinux" },

		compared: []string{"setype"},
		observe:  together(readSELinuxPorts, parseSELinuxPort),
		change: func(s *Step, _ Plan) change {
			return change{script: changeSELinuxPort, args: []string{s.Args.Text("port"), selinuxProtocol(s.Args), s.Args.Text("setype")}}
		},
		remove: func(s *Step, _ string) change {
			return change{script: removeSELinuxPort, args: []string{s.Args.Text("port"), selinuxProtocol(s.Args)}}
		},
	}
}

func selinuxProtocol(args Values) string { return cmp.Or(args.Text("protocol"), "tcp") }

func selinuxPort(args Values) string { return args.Text("port") + "/" + selinuxProtocol(args) }

func checkSELinuxPort(v any) string {
	if s := v.(string); strings.ContainsAny(s, ",:") || checkUFWPorts(strings.Replace(s, "-", ":", 1)) != "" {
		return fmt.Sprintf(`%q is not a port; write a number up to 65535, or a range like "9000-9010"`, s)
	}
	return ""
}

var readSELinuxPorts = loadScript("selinuxport/read.sh")

func parseSELinuxPort(s *Step, out string) Reading {
	if out == "off" {
		return Reading{Exists: true, Values: s.Args.only("setype")}
	}
	r := Reading{}
	for line := range strings.Lines(out) {
		// http_port_t    tcp      80, 81, 443
		words := strings.Fields(strings.ReplaceAll(line, ",", " "))
		if len(words) > 2 && words[1] == selinuxProtocol(s.Args) && slices.Contains(words[2:], s.Args.Text("port")) {
			r = Reading{Exists: true, Values: Values{"setype": words[0]}}
		}
	}
	return r
}

var (
	changeSELinuxPort = loadScript("selinuxport/change.sh")
	removeSELinuxPort = loadScript("selinuxport/remove.sh")
)
