// Command external stands in for the provider hashicorp/external, which is not available where the tests run. Its
// data source runs a program with the query as JSON on stdin, and returns the JSON object that the program prints.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6/tf6server"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/zclconf/go-cty/cty"
	"github.com/zclconf/go-cty/cty/gocty"
	"github.com/zclconf/go-cty/cty/msgpack"
)

func main() {
	if err := tf6server.Serve("registry.opentofu.org/hashicorp/external", func() tfprotov6.ProviderServer { return external{} }); err != nil {
		fmt.Fprintln(os.Stderr, "external: error:", err)
		os.Exit(1)
	}
}

// external implements what OpenTofu calls for a provider that only has a data source.
type external struct{ tfprotov6.ProviderServer }

func schema() *tfprotov6.Schema {
	texts := tftypes.Map{ElementType: tftypes.String}
	return &tfprotov6.Schema{Block: &tfprotov6.SchemaBlock{Attributes: []*tfprotov6.SchemaAttribute{
		{Name: "program", Type: tftypes.List{ElementType: tftypes.String}, Required: true},
		{Name: "query", Type: texts, Optional: true},
		{Name: "result", Type: texts, Computed: true},
	}}}
}

func (external) GetProviderSchema(context.Context, *tfprotov6.GetProviderSchemaRequest) (*tfprotov6.GetProviderSchemaResponse, error) {
	return &tfprotov6.GetProviderSchemaResponse{
		Provider: &tfprotov6.Schema{Block: &tfprotov6.SchemaBlock{}}, DataSourceSchemas: map[string]*tfprotov6.Schema{"external": schema()},
	}, nil
}

func (external) GetResourceIdentitySchemas(context.Context, *tfprotov6.GetResourceIdentitySchemasRequest) (*tfprotov6.GetResourceIdentitySchemasResponse, error) {
	return &tfprotov6.GetResourceIdentitySchemasResponse{}, nil
}

func (external) GetFunctions(context.Context, *tfprotov6.GetFunctionsRequest) (*tfprotov6.GetFunctionsResponse, error) {
	return &tfprotov6.GetFunctionsResponse{}, nil
}

func (external) ValidateProviderConfig(_ context.Context, req *tfprotov6.ValidateProviderConfigRequest) (*tfprotov6.ValidateProviderConfigResponse, error) {
	return &tfprotov6.ValidateProviderConfigResponse{PreparedConfig: req.Config}, nil
}

func (external) ConfigureProvider(context.Context, *tfprotov6.ConfigureProviderRequest) (*tfprotov6.ConfigureProviderResponse, error) {
	return &tfprotov6.ConfigureProviderResponse{}, nil
}

func (external) StopProvider(context.Context, *tfprotov6.StopProviderRequest) (*tfprotov6.StopProviderResponse, error) {
	return &tfprotov6.StopProviderResponse{}, nil
}

func (external) ValidateDataResourceConfig(context.Context, *tfprotov6.ValidateDataResourceConfigRequest) (*tfprotov6.ValidateDataResourceConfigResponse, error) {
	return &tfprotov6.ValidateDataResourceConfigResponse{}, nil
}

func (external) ReadDataSource(ctx context.Context, req *tfprotov6.ReadDataSourceRequest) (*tfprotov6.ReadDataSourceResponse, error) {
	state, err := run(ctx, req.Config)
	if err != nil {
		return &tfprotov6.ReadDataSourceResponse{Diagnostics: []*tfprotov6.Diagnostic{{
			Severity: tfprotov6.DiagnosticSeverityError, Summary: "Running the program", Detail: err.Error(),
		}}}, nil
	}
	return &tfprotov6.ReadDataSourceResponse{State: state}, nil
}

// dataSource has the attributes of the schema.
type dataSource struct {
	Program []string          `cty:"program"`
	Query   map[string]string `cty:"query"`
	Result  map[string]string `cty:"result"`
}

// run runs the program of a configuration, and returns the configuration with the result.
func run(ctx context.Context, config *tfprotov6.DynamicValue) (*tfprotov6.DynamicValue, error) {
	object := cty.Object(map[string]cty.Type{"program": cty.List(cty.String), "query": cty.Map(cty.String), "result": cty.Map(cty.String)})
	value, err := msgpack.Unmarshal(config.MsgPack, object)
	if err != nil {
		return nil, err
	}
	var data dataSource
	if err := gocty.FromCtyValue(value, &data); err != nil {
		return nil, err
	}
	stdin, err := json.Marshal(data.Query)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, data.Program[0], data.Program[1:]...)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(stdin), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(out, &data.Result); err != nil {
		return nil, err
	}
	if value, err = gocty.ToCtyValue(data, object); err != nil {
		return nil, err
	}
	state, err := msgpack.Marshal(value, object)
	return &tfprotov6.DynamicValue{MsgPack: state}, err
}
