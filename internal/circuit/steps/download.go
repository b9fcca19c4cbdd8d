package steps

import (
	"fmt"
	"io"
	"regexp"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

func downloadType() *Type {
	return &Type{
		Name: "download",
		Doc:  "A file that the host downloads with curl or wget. If the file already has the right SHA-256, nothing is downloaded. A download with a different SHA-256 is discarded. If the network fails or the server is busy, the host tries up to five times. Missing parent directories are created.",
		Attributes: []Attribute{
			{Name: "url", Type: String, Required: true, uncovered: true, check: checkURL("netrc_file or headers_wo"), Doc: "An http or https URL, without a user name or password."},
			{Name: "sha256", Type: String, Required: true, check: checkSHA256, same: canonical(strings.ToLower), Doc: "The SHA-256 of the file in hex."},
			{Name: "dest", Type: String, Required: true, Identity: true, check: checkPath, Doc: "Absolute path of the file."},
			{Name: "mode", Type: String, check: checkMode, same: canonical(fourDigits), Doc: `Octal mode as a string: "0755" or "755". If it is not set, an existing file keeps its mode, and a new one gets "0644".`},
			ownerAttribute("owner"),
			ownerAttribute("group"),
			{Name: "netrc_file", Type: String, Inert: true, check: checkPath, Doc: "A file on the host with logins for curl, as in netrc(5)."},
			{Name: "headers", Type: StringMap, Inert: true, check: checkHeaders, Doc: "Request headers, which need curl on the host. If the server redirects to another host, they are not sent there."},
			{Name: "headers_wo", Type: StringMap, WriteOnly: true, check: checkHeaders, Doc: "Secret request headers, which are never stored."},
			onRemove("removes the file"),
		},
		named: "dest",
		paths: func(args Values) []string { return []string{args.Text("dest")} },

		compared:      []string{"sha256", "mode", "owner", "group"},
		queue:         "download",
		reviewed:      []string{"sha256", "mode", "owner", "group"},
		observe:       observeFiles,
		dashIfMissing: true,
		change:        changeDownload,
		remove: func(s *Step, _ string) change {
			sum := strings.ToLower(s.Args.Text("sha256"))
			if s.Outdated {
				sum = "" // only the receipt shows whose file is there
			}
			return change{script: findFile + deleteFound, args: []string{s.Args.Text("dest"), "", sum}}
		},
	}
}

func checkHeaders(v any) string {
	for name, value := range v.(map[string]string) {
		if !regexp.MustCompile("^[A-Za-z0-9!#$%&'*+.^_`|~-]+$").MatchString(name) {
			return fmt.Sprintf("%q is not the name of a header", name)
		}
		if checkOneLine(value) != "" {
			return fmt.Sprintf("the value of %q must be one line", name)
		}
	}
	return ""
}

var fillFromURL = loadScript("download/fill.sh")

func changeDownload(s *Step, plan Plan) change {
	args := s.Args
	c := change{}
	file := newFile{path: args.Text("dest"), mode: args.Text("mode"), owner: args.Text("owner"), group: args.Text("group")}
	if plan.changes("sha256") {
		file.sum, c.limit = strings.ToLower(args.Text("sha256")), copyLimit
		file.fill = "url=" + quote(args.Text("url")) + " netrc=" + quote(args.Text("netrc_file")) + "\n" + fillFromURL
		c.input = curlHeaders(args.Map("headers"), args.Map("headers_wo"))
	}
	c.script = file.script()
	return c
}

// curlHeaders returns headers as a configuration file of curl.
func curlHeaders(all ...map[string]string) io.Reader {
	var b strings.Builder
	for _, headers := range all {
		for _, name := range tfhosts.SortedNames(headers) {
			value := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\t", `\t`).Replace(headers[name])
			fmt.Fprintf(&b, "header = \"%s: %s\"\n", name, value)
		}
	}
	return strings.NewReader(b.String())
}
