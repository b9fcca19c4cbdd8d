package steps

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// DataTypes returns the types of data sources, sorted by name. They are read like steps, and have
// nothing to apply.
func DataTypes() []*Type {
	types := []*Type{commandData(), fileData(), HostFacts()}
	for _, t := range types {
		slices.SortFunc(t.Attributes, func(a, b Attribute) int { return strings.Compare(a.Name, b.Name) })
	}
	return types
}

// HostFacts returns the type of the data source with the facts of a host.
func HostFacts() *Type {
	return &Type{
		Name: "host",
		Doc:  "Facts about a host: its operating system, processors, memory and address. Every plan reads them again.",
		Attributes: []Attribute{
			{Name: "os_family", Type: String, Computed: true, Doc: `The family of the operating system: "debian" (also for Ubuntu), "redhat" (also for Rocky, Alma and Fedora), otherwise the same as os_id.`},
			{Name: "os_id", Type: String, Computed: true, Doc: `The ID in os-release, such as "debian" or "ubuntu".`},
			{Name: "os_version", Type: String, Computed: true, Doc: `The VERSION_ID in os-release, such as "12" or "24.04". It is "" if the system has none.`},
			{Name: "arch", Type: String, Computed: true, Doc: `The architecture, as uname -m prints it: "x86_64" or "aarch64".`},
			{Name: "cpus", Type: Int, Computed: true, Doc: "The number of processors."},
			{Name: "memory_mb", Type: Int, Computed: true, Doc: "The memory in MiB."},
			{Name: "ipv4", Type: String, Computed: true, Doc: `The IPv4 address that the host uses for its default route, or "" if it has no such route.`},
		},
		observe: together(readFacts, func(_ *Step, out string) Reading {
			facts, err := parseFacts(out)
			return Reading{Exists: true, Values: facts, Err: err}
		}),
	}
}

var readFacts = loadScript("data/host.sh")

func parseFacts(out string) (Values, error) {
	lines := strings.Split(out, "\n")
	if len(lines) < 7 {
		return nil, errAnswer
	}
	cpus, err := strconv.ParseInt(lines[4], 10, 64)
	if err != nil {
		return nil, errAnswer
	}
	memory, err := strconv.ParseInt(lines[5], 10, 64)
	if err != nil {
		return nil, errAnswer
	}
	id := cmp.Or(lines[0], "linux") // the default of os-release
	return Values{
		"os_family": osFamily(id, strings.Fields(lines[1])), "os_id": id, "os_version": lines[2],
		"arch": lines[3], "cpus": cpus, "memory_mb": memory, "ipv4": lines[6],
	}, nil
}

// osFamily returns the family of an operating system with this ID and ID_LIKE in os-release.
func osFamily(id string, like []string) string {
	for _, one := range append([]string{id}, like...) {
		switch one {
		case "debian", "ubuntu":
			return "debian"
		case "rhel", "fedora", "centos":
			return "redhat"
		}
	}
	return id
}

func commandData() *Type {
	return &Type{
		Name: "command", Acts: true, // so that it runs alone: it can be slow
		Doc: "The output of a command that changes nothing on the host. Every plan runs it, for at most 5 minutes.",
		Attributes: []Attribute{
			{Name: "command", Type: String, Required: true, Doc: "A command line for /bin/sh. It runs in /, without input."},
			{Name: "exit_code", Type: Int, Computed: true, Doc: "The exit code. A code other than 0 is not an error."},
			{Name: "stdout", Type: String, Computed: true, Sensitive: true, Doc: "The first 64 KiB of the output. Invalid UTF-8 is replaced."},
			{Name: "stderr", Type: String, Computed: true, Sensitive: true, Doc: "The first 64 KiB of the error output."},
		},
		printsRaw: true,
		observe: each(readCommandData, func(s *Step) []string { return []string{s.Args.Text("command")} }, func(_ *Step, out string) Reading {
			code, stdout, stderr, err := parseOutput(out)
			return Reading{Exists: true, Values: Values{"exit_code": int64(code), "stdout": stdout, "stderr": stderr}, Err: err}
		}),
	}
}

var readCommandData = captured + loadScript("data/command.sh")

func fileData() *Type {
	return &Type{
		Name: "file",
		Doc:  "A file on a host. If it does not exist, exists is false, and the other attributes are null.",
		Attributes: []Attribute{
			{Name: "path", Type: String, Required: true, check: checkPath, Doc: "Absolute path. A symbolic link is followed, unless another user can change it."},
			{Name: "max_size", Type: Int, check: checkPositive, Doc: "The largest size that the file can have, in bytes. A larger file is an error. Default 1048576, which is 1 MiB."},
			{Name: "exists", Type: Bool, Computed: true, Doc: "Whether the file exists."},
			{Name: "content", Type: String, Computed: true, Sensitive: true, Doc: "The content, or null if it is not UTF-8."},
			{Name: "size", Type: Int, Computed: true, Doc: "The size in bytes."},
			{Name: "sha256", Type: String, Computed: true, Doc: "The SHA-256 of the content in hex."},
			{Name: "mode", Type: String, Computed: true, Doc: `The mode, such as "0644".`},
			{Name: "owner", Type: String, Computed: true, Doc: "The name of the owner."},
			{Name: "group", Type: String, Computed: true, Doc: "The name of the group."},
		},
		subject:   func(args Values) string { return args.Text("path") },
		paths:     pathArgument,
		printsRaw: true,
		observe: each(readFileData, func(s *Step) []string {
			return []string{s.Args.Text("path"), strconv.FormatInt(maxSize(s.Args), 10)}
		}, parseFileData),
	}
}

var readFileData = loadScript("data/file.sh")

func maxSize(args Values) int64 {
	limit, _ := args["max_size"].(int64)
	return cmp.Or(limit, 1<<20)
}

func parseFileData(s *Step, out string) Reading {
	if out == "-" {
		return Reading{Values: Values{"exists": false}}
	}
	line, content, _ := strings.Cut(out, "\n")
	words := strings.SplitN(line, "/", 4) // names can contain spaces
	if len(words) != 4 {
		return Reading{Err: errAnswer}
	}
	if len(line) > maxText || int64(len(content)) > maxSize(s.Args) {
		return Reading{Err: fmt.Errorf("%w: max_size is %d", errTooLarge, maxSize(s.Args))}
	}
	values := Values{"exists": true, "size": int64(len(content)), "mode": fourDigits(words[1]), "owner": words[2], "group": words[3], "sha256": sumOf(content)}
	if utf8.ValidString(content) {
		values["content"] = content
	}
	return Reading{Exists: true, Values: values}
}
