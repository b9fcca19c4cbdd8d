package workdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/internal/durable"
	"fediversity.eu/tf-hosts/internal/tofu"
)

// ErroredState is the file to which OpenTofu writes a state that it could not store. It belongs in the directory of the
// run, but OpenTofu writes it where it runs.
const ErroredState = "errored.tfstate"

// applyFile is in the directory of a run while its OpenTofu may leave ErroredState somewhere else.
const applyFile = "apply.json"

// apply is the content of applyFile.
type apply struct {
	Dir string `json:"dir"`
	// Lineage is empty before the first state. Several states can have the same root module.
	Lineage string `json:"lineage"`
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// BeginApply records that OpenTofu is going to apply a plan in dir, for Salvage. lineage is the state's, or "".
func (d *Dir) BeginApply(dir, lineage string, fault durable.Fault) error {
	text, _ := json.Marshal(apply{dir, lineage}) // never fails for such values
	return durable.Replace(filepath.Join(d.RunPath, applyFile), text, 0o600, "apply.note", fault)
}

// EndApply moves the ErroredState of this run from the root module to the directory of the run, because it has secrets.
func (d *Dir) EndApply(fault durable.Fault) error { return salvage(d.RunPath, fault) }

// Salvage does the same as EndApply for runs that were killed, and whose OpenTofu has ended since.
func (d *Dir) Salvage() error {
	notes, _ := fs.Glob(os.DirFS(d.Path), "runs/*/"+applyFile) // the pattern is valid
	if len(notes) > 0 && !d.IsLocked() {
		if holder, err := Holder(d.Path); err != nil || holder != "" {
			return err
		}
	}
	for _, note := range notes {
		id := filepath.Base(filepath.Dir(note))
		pid, err := tofu.FindProcess(id, "")
		if err == nil && pid == 0 {
			err = salvage(RunPath(d.Path, id), nil)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func salvage(run string, fault durable.Fault) error {
	var a apply
	if found, err := ReadJSON(filepath.Join(run, applyFile), &a); err != nil || !found {
		return err
	}
	if err := fault.At("apply.salvage"); err != nil {
		return err
	}
	file := filepath.Join(a.Dir, ErroredState)
	body, err := os.ReadFile(file)
	if meta, damaged := api.ParseMeta(body); err == nil && (damaged != nil || a.Lineage == "" || meta.Lineage == a.Lineage) {
		if err = durable.Replace(filepath.Join(run, ErroredState), body, 0o600, "errored", fault); err == nil {
			err = os.Remove(file)
		}
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("moving %q to the working directory: %w", file, err)
	}
	return os.RemoveAll(filepath.Join(run, applyFile))
}
