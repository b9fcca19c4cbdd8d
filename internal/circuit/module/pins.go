package module

import (
	"cmp"
	"context"
	"net/url"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// Warn reports the warnings of the modules below the root module, and the downloaded modules that are not pinned. A
// reviewer would plan with an old download of such a module, and a new CI runner would apply other code.
func (t *Tree) Warn(ctx context.Context, events tfhosts.Events) {
	for _, m := range t.Modules[1:] {
		m.Program.Warn(events)
	}
	for _, use := range t.files.WorkspaceUses() { // Write has refused those in the user's own modules
		events.Warn("module", use.Range.String()+": "+use.Summary+"; if your state comes from another workspace, check the plan")
	}
	for _, key := range tfhosts.SortedNames(t.records) {
		r := t.records[key]
		if strings.HasPrefix(r.Source, "git::") {
			// Without an answer, the warning only lacks the commit.
			commit, _ := exec.CommandContext(ctx, "git", "--git-dir", t.inDir(filepath.Join(t.Downloads, "modules", key, ".git")), "rev-parse", "--verify", "HEAD").Output()
			r.Version = strings.TrimSpace(string(commit))
		}
		if pin := r.missingPin(); pin != "" { // the source is not shown, because it can contain a password
			events.Warn("module", address(key)+" is not pinned, so another machine may download other code; to keep what this machine uses, set "+pin)
		}
	}
}

var (
	commitHash   = regexp.MustCompile(`^([0-9a-f]{40}|[0-9a-f]{64})$`)
	strongHash   = regexp.MustCompile(`^(sha256:|sha512:)?[0-9a-fA-F]{64,}$`)
	exactVersion = regexp.MustCompile(`^\s*=?\s*v?\d[\w.+-]*\s*$`)
)

// missingPin returns the setting that would pin a module, or "" if it needs none. OpenTofu has expanded the short forms
// of the source. The Version of a Git repository is its commit.
func (r record) missingPin() string {
	kind, _, hasKind := strings.Cut(r.Source, ":")
	_, rest, _ := strings.Cut(r.Source, "?")
	query, _ := url.ParseQuery(rest) // an invalid parameter pins nothing
	pin, pinned := "checksum=sha256:HASH in the URL of an archive", strongHash.MatchString(query.Get("checksum"))
	switch {
	case kind == "git":
		ref := strings.ToLower(query.Get("ref"))
		pin, pinned = "ref="+cmp.Or(r.Version, "COMMIT"), commitHash.MatchString(ref) && ref == cmp.Or(r.Version, ref) // a branch can have such a name
	case r.Version != "": // from a registry
		pin, pinned = `version = "`+r.Version+`"`, exactVersion.MatchString(r.constraint)
	case !hasKind, kind == "file", isLocal(r.Source):
		pinned = true
	case kind == "hg":
		pin, pinned = "rev=COMMIT", commitHash.MatchString(query.Get("rev"))
	case kind == "oci":
		pin, pinned = "digest=sha256:HASH", strongHash.MatchString(query.Get("digest"))
	case kind == "s3":
		pinned = pinned || query.Get("version") != ""
	}
	if pinned {
		return ""
	}
	return pin
}
