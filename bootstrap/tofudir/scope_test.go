package tofudir

import (
	"strings"
	"testing"

	"fediversity.eu/tf-hosts/internal/circuit/language"
	"fediversity.eu/tf-hosts/tfgen"
)

func TestCircuitsAsTargets(t *testing.T) {
	program := &language.Program{Circuits: []*language.Circuit{{
		Name:     "app",
		Steps:    []*language.Step{{Name: "conf", Module: language.Module{Resource: "conn3x_file"}}},
		Handlers: []*language.Handler{{Name: "h", Module: language.Module{Resource: "conn3x_service_action"}}},
	}}}
	modules := []tfgen.Module{{Program: program}, {Address: "module.web", Program: program}}
	const state = `{"resources":[{"mode":"managed","type":"conn3x_cron","name":"app__old"},{"mode":"managed","type":"conn3x_file","name":"app__conf"},
		{"mode":"managed","type":"conn3x_file","name":"app2__x"},{"mode":"managed","type":"local_file","name":"app__own"}]}`
	for address, want := range map[string]string{
		"circuit.app":                   "conn3x_cron.app__old conn3x_file.app__conf conn3x_service_action.app__h",
		"circuit.app2":                  "conn3x_file.app2__x",
		`module.web["a.b"].circuit.app`: `module.web["a.b"].conn3x_file.app__conf module.web["a.b"].conn3x_service_action.app__h`,
		"module.circuit.local_file.x":   "module.circuit.local_file.x",
		"circuit.ap":                    "",
		`circuit.app["web1"]`:           "",
	} {
		got, err := withResources([]string{address}, modules, []byte(state))
		if strings.Join(got, " ") != want || (err != nil) != (want == "") {
			t.Errorf("%s: %q, %v", address, got, err)
		}
	}
}
