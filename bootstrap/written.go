package bootstrap

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"fediversity.eu/tf-hosts/bootstrap/fleet"
	"fediversity.eu/tf-hosts/bootstrap/nodes"
	"fediversity.eu/tf-hosts/bootstrap/proposal"
	"fediversity.eu/tf-hosts/bootstrap/session"
	"fediversity.eu/tf-hosts/bootstrap/state"
	"fediversity.eu/tf-hosts/bootstrap/systems"
	"fediversity.eu/tf-hosts/internal/setup"
	"fediversity.eu/tf-hosts/internal/tfhosts"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// The user's resources may write files that systems, keys and steps read. The hosts get those files in the same apply.

// putResourcesFirst moves the resources that need no host to the stage of machines. If machines change, that stage has them anyway.
func (r *run) putResourcesFirst(ctx context.Context, p *proposal.Proposal) error {
	hasStage := r.machines.IsDone || len(p.Machines) > 0
	if hasStage || !p.Scope.Updates() || !p.MixesResourcesAndHosts() {
		return nil
	}
	graph, err := r.session.Graph(ctx)
	if err != nil {
		return err
	}
	p.PutResourcesFirst(graph)
	if p.Sources == nil { // the user has removed the last resource
		p.Sources = r.readSources(ctx)
	}
	return nil
}

func (r *run) readSources(ctx context.Context) proposal.Sources {
	r.sources = r.checkout.Sources(ctx, r.loaded.Setup.MachinesFile)
	return r.sources
}

// mayHaveNewFiles reports whether the stage of machines may have changed a file that the run has read. Nobody knows all files that Nix or the
// command of a key reads. If a flake has not changed, its second evaluation comes from the cache.
func (r *run) mayHaveNewFiles(ctx context.Context, p *proposal.Proposal) bool {
	return len(p.Machines)+len(p.Updates) > 0 || p.WritesFirst() || !maps.Equal(p.Sources, r.readSources(ctx))
}

// evaluateAgain evaluates the systems after the setup was read again, and connects OpenTofu to them. written are the files that resources may
// have created.
func (r *run) evaluateAgain(ctx context.Context, scope fleet.Scope, written []string) error {
	if err := r.gatherer().BeginSurvey(ctx, scope); err != nil {
		return err
	}
	err := r.evaluate(ctx, scope, true)
	missing := missingPaths(errors.Join(err, systems.JoinFailures(r.nodes, r.systems.Unevaluated())))
	for i, file := range written {
		if !slices.ContainsFunc(missing, func(path string) bool { return strings.HasSuffix(file, "/"+path) }) { // other files may be secrets
			continue
		}
		r.env.Events.Notice("adding " + file + " to Git, because a flake has only tracked files")
		setup.Track(ctx, file, r.env.Events)
		if err := r.reloadSetup(ctx, false); err != nil {
			return err
		}
		return r.evaluateAgain(ctx, scope, append(written[:i:i], written[i+1:]...))
	}
	if err != nil {
		return err
	}
	isFlake := func(n nodes.Node) bool { return strings.Contains(n.NixosConf, "#") }
	if len(written) > 0 && slices.ContainsFunc(slices.Collect(maps.Values(r.nodes)), isFlake) {
		r.env.Events.WarnAbout("", "your resources may have written files that a flake cannot see, because Git does not track them: "+proposal.List(written),
			tfhosts.Say("if a system needs them, add them to Git and apply again; otherwise let Git ignore them"))
	}
	r.readSources(ctx) // only now, so that it has an edit during the evaluation
	return r.session.Connect(ctx)
}

// missingPath matches a file that Nix has not found. For a flake, the group is its path in the repository.
var missingPath = regexp.MustCompile(`'(?:/nix/store/[^/']+/)?([^']+)'(?:: No such file| does not exist| in the repository)`)

// missingPaths returns the files for whose lack evaluations have failed.
func missingPaths(failure error) (paths []string) {
	for _, match := range missingPath.FindAllStringSubmatch(fmt.Sprint(failure), -1) {
		paths = append(paths, strings.TrimPrefix(match[1], "/"))
	}
	return paths
}

// warnOfLateFiles warns if resources that had to wait for hosts have changed sources of systems.
func (r *run) warnOfLateFiles(ctx context.Context, p *proposal.Proposal) {
	if p.Sources == nil || len(p.Plan.Covers) == 0 || !slices.ContainsFunc(p.Of(proposal.Resource), p.MayWrite) {
		return
	}
	if ctx.Err() == nil && !maps.Equal(p.Sources, r.readSources(ctx)) {
		r.env.Events.WarnAbout("", "files have changed after the systems were evaluated", tfhosts.Say("if a system reads them, apply again"))
	}
}

// checkSelectedFiles is for a selection of hosts, which leaves out the resources that write files. It refuses a key that a colleague's apply has
// replaced: Git ignores its file, so a pull has left the old secret there.
func (r *run) checkSelectedFiles(ctx context.Context, scope fleet.Scope) error {
	if scope.Only == nil || !scope.Updates() || !r.tofu.MayHaveResources() {
		return nil
	}
	if r.tofu.MayWriteFiles() {
		r.env.Events.Notice("a selection of hosts leaves out your own resources, so the files that they write may be out of date")
	}
	body, err := r.session.ReadableState(ctx)
	if err != nil {
		return err
	}
	for _, node := range r.nodes.Only(scope.Only.Nodes) {
		for _, key := range node.Keys {
			if writer := outdatedWriter(body, r.loaded.Setup.RootModule, key.File); writer != "" {
				return tfhosts.WithExit(tfhosts.ExitFailed, "apply once without --on, or with a -target of that resource",
					fmt.Errorf("the key in %s is not what %s has written last", key.File, tfhosts.Printable(writer)))
			}
		}
	}
	return nil
}

// outdatedWriter returns the resource of a readable state that has written a file with other content than it has now, or "". The attributes
// are those of local_file. Relative names start in root.
func outdatedWriter(state []byte, root, file string) string {
	for _, resource := range gjson.GetBytes(state, `resources.#(mode=="managed")#`).Array() {
		for _, written := range resource.Get("instances.#.attributes").Array() {
			sum := written.Get("content_sha256").Str
			if sum == "" || filepath.Clean(absolute(root, written.Get("filename").Str)) != file {
				continue
			}
			if content, err := os.ReadFile(file); err == nil && fmt.Sprintf("%x", sha256.Sum256(content)) != sum { // the deploy reports a missing key
				return resource.Get("type").Str + "." + resource.Get("name").Str
			}
		}
	}
	return ""
}

// applyWithFiles is the verbs plan and apply. If the hosts cannot be planned because a file is missing, as in a fresh checkout, the resources
// that write files are proposed alone first. unevaluated is such an error of the first evaluation, or nil.
func (r *run) applyWithFiles(ctx context.Context, scope fleet.Scope, unevaluated error) error {
	if r.args.note.LacksHosts {
		err := r.withoutHosts(ctx, func() error { return r.proposeAndApply(ctx, scope) })
		if err != nil {
			return err
		}
		return tfhosts.WithExit(tfhosts.ExitFailed, "make and review a new plan", errors.New("the saved plan has only written files; the hosts could not be planned without them"))
	}
	lack := unevaluated
	if lack == nil {
		lack = r.apply(ctx, scope)
	}
	if !r.mayAwaitFile(scope, lack) {
		return lack
	}
	var resources *proposal.Proposal
	err := r.withoutHosts(ctx, func() error {
		graph, err := r.session.Graph(ctx)
		if err == nil {
			resources, err = r.plan(ctx, session.Planning{Scope: proposal.WithoutHosts(scope, graph)})
		}
		if err != nil {
			return errors.Join(lack, err)
		}
		writers, ok := resources.ScopeOfWriters(graph, r.machines.Awaiting())
		isTypo := func(path string) bool {
			return strings.HasSuffix(path, ".nix") && len(resources.Written([]string{path})) == 0
		}
		if !ok || slices.ContainsFunc(missingPaths(lack), isTypo) {
			return lack
		}
		if slices.ContainsFunc(resources.Plan.Texts, func(text string) bool { return strings.Contains(text, "replace_triggered_by") }) {
			r.env.Events.WarnAbout("", "in this run, the resources that write files do not trigger the replacement of those that depend on a host",
				tfhosts.Advise("if replace_triggered_by should replace one, add", tfhosts.Flag("-replace=ADDRESS")))
		}
		r.env.Events.WarnAbout("", "a file is missing, so the resources that write files go first, and the plan of the hosts follows: "+lack.Error(), nil)
		return r.proposeAndApply(ctx, writers)
	})
	if err != nil || r.req.Verb.Name == "plan" {
		return err
	}
	if err := r.reloadSetup(ctx, false); err != nil {
		return err
	}
	if err := r.evaluateAgain(ctx, scope, resources.Written(r.checkout.Untracked(ctx))); err != nil {
		return err
	}
	if err := r.evaluationFailure(r.machines.Awaiting()); err != nil {
		return err
	}
	return r.apply(ctx, scope)
}

// mayAwaitFile reports whether a run has failed before its first change, for a file that a resource in its scope may write.
func (r *run) mayAwaitFile(scope fleet.Scope, failure error) bool {
	mayWrite := r.tofu.MayHaveResources() && r.req.deploys(scope) && !scope.IsLimited()
	isFirstPlan := r.args.savedPlan == "" && len(r.report.Begun) == 0
	return mayWrite && isFirstPlan && tofu.LacksFile(failure)
}

// withoutHosts calls do with an OpenTofu that can plan the user's resources, although files of systems and steps are missing.
func (r *run) withoutHosts(ctx context.Context, do func() error) error {
	r.session.LeaveOutHosts(true)
	defer r.session.LeaveOutHosts(false)
	if r.state.Place == state.NoBackend {
		if _, err := r.state.BeginFirstCycle(); err != nil {
			return err
		}
	}
	if err := r.session.Connect(ctx); err != nil {
		return err
	}
	return do()
}
