package provider

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"

	"fediversity.eu/tf-hosts/internal/circuit/steps"
)

// protocol answers the calls of OpenTofu. There is one method for each call; those for resources and data
// sources check the request, and leave the answer to a resource.
type protocol struct {
	// The embedded interface is nil. OpenTofu calls its other methods only for functions and ephemeral
	// resources, and the provider has none.
	tfprotov6.ProviderServer
	hosts     *Runtime
	resources map[string]*resource
	data      map[string]*resource // data sources
	// loadLogins reads the logins that an earlier process has saved. It is nil if this process sees the whole
	// configuration.
	loadLogins func() error
	// loaded signals that OpenTofu has read its configuration.
	loaded func()
}

func newProtocol(hosts *Runtime) *protocol {
	p := &protocol{hosts: hosts, resources: make(map[string]*resource), data: make(map[string]*resource)}
	for _, t := range steps.Types() {
		schema := schemaOf(t)
		p.resources[steps.ResourcePrefix+t.Name] = &resource{kind: t, hosts: hosts, schema: schema, wire: valueType(schema.Block)}
	}
	for _, t := range steps.DataTypes() {
		schema := schemaWithSSH(t, nil)
		p.data[steps.ResourcePrefix+t.Name] = &resource{kind: t, hosts: hosts, schema: schema, wire: valueType(schema.Block)}
	}
	late := lateSchema()
	p.data[lateLogins] = &resource{kind: &steps.Type{Name: "logins"}, hosts: hosts, schema: late, wire: valueType(late.Block)}
	return p
}

// lateLogins is the data source that only passes logins to the provider.
const lateLogins = steps.ResourcePrefix + "logins"

// resource is the resource of one type of step, or one type of data source.
type resource struct {
	kind   *steps.Type
	hosts  *Runtime
	schema *tfprotov6.Schema
	wire   cty.Type
}

// diagnostics are errors and warnings for OpenTofu.
type diagnostics []*tfprotov6.Diagnostic

// fail adds an error. at names the attribute that is wrong, and is empty for the whole resource.
func (d *diagnostics) fail(summary, detail string, at ...string) {
	var path *tftypes.AttributePath
	if len(at) > 0 {
		path = pathTo(at...)
	}
	*d = append(*d, &tfprotov6.Diagnostic{Severity: tfprotov6.DiagnosticSeverityError, Summary: summary, Detail: detail, Attribute: path})
}

func (d *diagnostics) warn(summary, detail string) {
	*d = append(*d, &tfprotov6.Diagnostic{Severity: tfprotov6.DiagnosticSeverityWarning, Summary: summary, Detail: detail})
}

func (d diagnostics) failed() bool {
	return slices.ContainsFunc(d, func(one *tfprotov6.Diagnostic) bool { return one.Severity == tfprotov6.DiagnosticSeverityError })
}

func pathTo(names ...string) *tftypes.AttributePath {
	path := tftypes.NewAttributePath()
	for _, name := range names {
		path = path.WithAttributeName(name)
	}
	return path
}

// answer passes the resource of a request and its values as objects to do, and returns errors and warnings. doing is for
// messages. A panic becomes an error of this resource. In the process of tf-hosts it would end the whole run, and with it
// the deploys that are under way.
func answer(doing string, all map[string]*resource, typeName string, do func(r *resource, values []object) diagnostics, encoded ...*tfprotov6.DynamicValue) (diags diagnostics) {
	defer func() {
		if bug := recover(); bug != nil {
			diags.fail("the provider failed while "+doing+" "+typeName, fmt.Sprintf("This is a bug in tf-hosts: %v", bug))
		}
	}()
	r := all[typeName]
	if r == nil {
		diags.fail("unknown resource type", typeName)
		return diags
	}
	values := make([]object, len(encoded))
	for i, v := range encoded {
		var err error
		if values[i], err = decode(v, r.wire); err != nil {
			diags.fail("reading a "+typeName, err.Error())
			return diags
		}
	}
	return append(do(r, values), r.hosts.warnings.take()...)
}

func (r *resource) encode(o object) *tfprotov6.DynamicValue { return o.encode(r.wire) }

func (p *protocol) GetProviderSchema(context.Context, *tfprotov6.GetProviderSchemaRequest) (*tfprotov6.GetProviderSchemaResponse, error) {
	if p.loaded != nil {
		p.loaded()
	}
	resp := &tfprotov6.GetProviderSchemaResponse{
		ServerCapabilities: &tfprotov6.ServerCapabilities{GetProviderSchemaOptional: true, PlanDestroy: true}, Provider: providerSchema(),
		ResourceSchemas: make(map[string]*tfprotov6.Schema), DataSourceSchemas: make(map[string]*tfprotov6.Schema),
	}
	for name, r := range p.resources {
		resp.ResourceSchemas[name] = r.schema
	}
	for name, r := range p.data {
		resp.DataSourceSchemas[name] = r.schema
	}
	return resp, nil
}

func (p *protocol) GetResourceIdentitySchemas(context.Context, *tfprotov6.GetResourceIdentitySchemasRequest) (*tfprotov6.GetResourceIdentitySchemasResponse, error) {
	return &tfprotov6.GetResourceIdentitySchemasResponse{}, nil
}

func (p *protocol) GetFunctions(context.Context, *tfprotov6.GetFunctionsRequest) (*tfprotov6.GetFunctionsResponse, error) {
	return &tfprotov6.GetFunctionsResponse{}, nil
}

// UpgradeResourceIdentity is called if an instance in the state has an identity. Steps have none, so somebody
// has changed the state.
func (p *protocol) UpgradeResourceIdentity(_ context.Context, req *tfprotov6.UpgradeResourceIdentityRequest) (*tfprotov6.UpgradeResourceIdentityResponse, error) {
	var diags diagnostics
	diags.fail("a "+req.TypeName+" has an identity in the state", "Steps have no identity. Restore a state that tf-hosts has written: tf-hosts state push.")
	return &tfprotov6.UpgradeResourceIdentityResponse{Diagnostics: diags}, nil
}

// ValidateProviderConfig records the logins that are known while OpenTofu still checks the
// configuration, so that the connections are open when the refresh begins.
func (p *protocol) ValidateProviderConfig(_ context.Context, req *tfprotov6.ValidateProviderConfigRequest) (*tfprotov6.ValidateProviderConfigResponse, error) {
	return &tfprotov6.ValidateProviderConfigResponse{PreparedConfig: req.Config, Diagnostics: p.hosts.Logins.nameLogins(req.Config)}, nil
}

// ConfigureProvider is called once for each walk through the configuration, so what was read before may be
// stale.
func (p *protocol) ConfigureProvider(_ context.Context, req *tfprotov6.ConfigureProviderRequest) (*tfprotov6.ConfigureProviderResponse, error) {
	p.hosts.beginWalk()
	p.hosts.configured.complete.Store(true)
	if p.loadLogins != nil {
		if err := p.loadLogins(); err != nil {
			var diags diagnostics
			diags.fail("the provider cannot be configured", err.Error())
			return &tfprotov6.ConfigureProviderResponse{Diagnostics: diags}, nil
		}
	}
	return &tfprotov6.ConfigureProviderResponse{Diagnostics: p.hosts.Logins.nameLogins(req.Config)}, nil
}

// StopProvider is called when OpenTofu is interrupted. The plugin SDK then cancels the contexts of all calls: steps that
// have begun are finished, and others do not begin.
func (p *protocol) StopProvider(context.Context, *tfprotov6.StopProviderRequest) (*tfprotov6.StopProviderResponse, error) {
	return &tfprotov6.StopProviderResponse{}, nil
}

// interruptible returns a context that ends with ctx, and names the reason.
func interruptible(ctx context.Context) (context.Context, context.CancelFunc) {
	named, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { cancel(errors.New("interrupted")) })
	return named, func() {
		stop()
		cancel(nil)
	}
}

func (p *protocol) ValidateResourceConfig(_ context.Context, req *tfprotov6.ValidateResourceConfigRequest) (*tfprotov6.ValidateResourceConfigResponse, error) {
	return &tfprotov6.ValidateResourceConfigResponse{Diagnostics: answer("checking a", p.resources, req.TypeName, func(r *resource, values []object) (diags diagnostics) {
		if req.ClientCapabilities == nil || !req.ClientCapabilities.WriteOnlyAttributesAllowed {
			diags = r.refuseWriteOnly(values[0])
		}
		return append(diags, r.validate(values[0])...)
	}, req.Config)}, nil
}

// UpgradeResourceState reads and checks the JSON of a state. OpenTofu calls it for every stored instance.
func (p *protocol) UpgradeResourceState(_ context.Context, req *tfprotov6.UpgradeResourceStateRequest) (*tfprotov6.UpgradeResourceStateResponse, error) {
	resp := &tfprotov6.UpgradeResourceStateResponse{}
	resp.Diagnostics = answer("reading the state of a", p.resources, req.TypeName, func(r *resource, _ []object) (diags diagnostics) {
		if req.RawState == nil {
			return nil
		}
		if req.Version > r.schema.Version {
			diags.fail("the state of a "+req.TypeName+" is from a newer version of tf-hosts", "Update tf-hosts on this machine.")
			return diags
		}
		text, err := r.upgraded(req.RawState.JSON)
		if err != nil {
			diags.fail("reading the state of a "+req.TypeName, err.Error())
			return diags
		}
		resp.UpgradedState = &tfprotov6.DynamicValue{JSON: text}
		return nil
	})
	return resp, nil
}

func (p *protocol) ReadResource(ctx context.Context, req *tfprotov6.ReadResourceRequest) (*tfprotov6.ReadResourceResponse, error) {
	resp := &tfprotov6.ReadResourceResponse{NewState: req.CurrentState, Private: req.Private}
	ctx, done := interruptible(ctx)
	defer done()
	resp.Diagnostics = answer("reading a", p.resources, req.TypeName, func(r *resource, values []object) diagnostics {
		stored, private := values[0], readPrivate(req.Private)
		if stored == nil || stored.is(attrSkipped, true) {
			return nil // the step did nothing, so there is nothing to compare
		}
		state, diags := r.refresh(ctx, stored, &private)
		if !diags.failed() {
			resp.NewState = r.encode(state)
		}
		if !p.hosts.stage.get().OnlyCompares {
			resp.Private = private.bytes()
		}
		return diags
	}, req.CurrentState)
	return resp, nil
}

func (p *protocol) PlanResourceChange(ctx context.Context, req *tfprotov6.PlanResourceChangeRequest) (*tfprotov6.PlanResourceChangeResponse, error) {
	resp := &tfprotov6.PlanResourceChangeResponse{PlannedState: req.PriorState, PlannedPrivate: req.PriorPrivate} // the proposed state has secrets
	resp.Diagnostics = answer("planning a", p.resources, req.TypeName, func(r *resource, values []object) diagnostics {
		config, proposed, state := values[0], values[1], values[2]
		private := readPrivate(req.PriorPrivate)
		if state != nil { // OpenTofu plans a replacement again without the state, and keeps the private data of that call
			private.movedTo = ""
		}
		defer func() { resp.PlannedPrivate = private.bytes() }()
		if proposed == nil {
			resp.PlannedState = r.encode(nil)
			return p.hosts.Removals.planRemoval(ctx, state, private)
		}
		planned, replace, diags := r.plan(config, proposed, state)
		if resp.RequiresReplace = replace; !diags.failed() {
			diags = append(diags, r.planUnread(ctx, config, planned, state, private)...)
			r.planOnlyIf(config, state, planned)
			r.noteWritten(planned)
			if len(replace) == 0 {
				diags = append(diags, r.planForEitherMachine(ctx, config, planned, state, private)...)
			}
			r.notePlanned(config, planned, state, private)
			resp.PlannedState = r.encode(planned)
			diags = append(diags, r.refuseRebootOfNode(planned)...)
			diags = append(diags, r.planHost(ctx, planned, state, &private, replace)...)
		}
		return diags
	}, req.Config, req.ProposedNewState, req.PriorState)
	return resp, nil
}

func (p *protocol) ApplyResourceChange(ctx context.Context, req *tfprotov6.ApplyResourceChangeRequest) (*tfprotov6.ApplyResourceChangeResponse, error) {
	resp := &tfprotov6.ApplyResourceChangeResponse{NewState: req.PriorState, Private: req.PlannedPrivate}
	ctx, done := interruptible(ctx)
	defer done()
	resp.Diagnostics = answer("changing a", p.resources, req.TypeName, func(r *resource, values []object) (diags diagnostics) {
		config, planned, prior, private := values[0], values[1], values[2], readPrivate(req.PlannedPrivate)
		leave, err := p.hosts.order.enter(ctx, planned, r.kind)
		if err != nil {
			diags.fail("changing a "+req.TypeName, err.Error())
			return diags
		}
		defer leave()
		var state object
		switch {
		case planned.is(attrSkipped, true):
			state = planned
		case prior == nil:
			if state = p.hosts.handlers.unchanged(planned, r.kind); state == nil {
				state, diags = r.create(ctx, config, planned, &private)
			}
		case planned == nil && prior.neverRan(): // there is nothing to remove
		case planned == nil:
			if r.kind.OnlyNew {
				p.hosts.handlers.noteDeleted(prior)
			}
			state, diags = r.delete(ctx, prior, private)
		default:
			var isNew bool
			planned, isNew, diags = r.planForActualMachine(ctx, config, planned, prior, private)
			switch {
			case diags.failed():
				return diags
			case isNew:
				state, diags = r.createAgain(ctx, config, planned, prior, &private)
			default:
				state, diags = r.update(ctx, config, planned, prior, &private)
			}
		}
		if !diags.failed() {
			r.noteApplied(config, planned, prior, state, private)
		}
		private.unread = private.unread && diags.failed()
		private.movedTo = ""
		if !diags.failed() && !config.is(attrOnlyIf, false) { // otherwise the step may be missing on this machine
			private = p.hosts.Conns.withMachineOf(state, private)
		}
		resp.NewState, resp.Private = r.encode(state), private.bytes()
		return diags
	}, req.Config, req.PlannedState, req.PriorState)
	return resp, nil
}

func (p *protocol) ImportResourceState(_ context.Context, req *tfprotov6.ImportResourceStateRequest) (*tfprotov6.ImportResourceStateResponse, error) {
	resp := &tfprotov6.ImportResourceStateResponse{}
	resp.Diagnostics = answer("importing a", p.resources, req.TypeName, func(r *resource, _ []object) (diags diagnostics) {
		state, err := r.importState(req.ID)
		if err != nil {
			diags.fail("importing a "+r.kind.Name, err.Error())
			return diags
		}
		resp.ImportedResources = []*tfprotov6.ImportedResource{{TypeName: req.TypeName, State: r.encode(state)}}
		return nil
	})
	return resp, nil
}

func (p *protocol) MoveResourceState(_ context.Context, req *tfprotov6.MoveResourceStateRequest) (*tfprotov6.MoveResourceStateResponse, error) {
	var diags diagnostics
	diags.fail("a "+req.SourceTypeName+" cannot become a "+req.TargetTypeName, "Remove the moved block. The old step is removed according to its on_remove, and the new one is created.")
	return &tfprotov6.MoveResourceStateResponse{Diagnostics: diags}, nil
}
