package main

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"fediversity.eu/tf-hosts/backend/api"
	"fediversity.eu/tf-hosts/backend/server"
	"fediversity.eu/tf-hosts/internal/tfhosts"
)

// parsed returns a parsed Go file of the repository.
func parsed(t *testing.T, file string) *ast.File {
	t.Helper()
	f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(repository, file), nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// named is a constant or variable with its value, and the text of its comment after "NAME: ".
type named struct{ name, value, doc string }

// values returns the constants and variables of a file whose names begin with prefix.
func values(t *testing.T, file, prefix string) []named {
	t.Helper()
	var all []named
	for _, decl := range parsed(t, file).Decls {
		gen, ok := decl.(*ast.GenDecl)
		if !ok || gen.Tok != token.CONST && gen.Tok != token.VAR {
			continue
		}
		for _, spec := range gen.Specs {
			v := spec.(*ast.ValueSpec)
			if len(v.Values) != 1 || !strings.HasPrefix(v.Names[0].Name, prefix) {
				continue
			}
			n := named{name: v.Names[0].Name, doc: v.Doc.Text() + v.Comment.Text()}
			if n.doc == "" {
				t.Errorf("%s: %s has no comment, which the reference shows", file, n.name)
			}
			n.doc = strings.TrimSpace(strings.TrimPrefix(n.doc, n.name+":"))
			if lit, ok := v.Values[0].(*ast.BasicLit); ok {
				n.value = strings.Trim(lit.Value, `"`)
			}
			all = append(all, n)
		}
	}
	if len(all) == 0 {
		t.Fatalf("%s has no %s…", file, prefix)
	}
	return all
}

func exitCodesDoc(t *testing.T) string {
	var rows [][]string
	for _, v := range values(t, "internal/tfhosts/exit.go", "Exit") {
		rows = append(rows, []string{code(v.value), v.doc})
	}
	return table([]string{"code", "means"}, rows)
}

func statusesDoc(t *testing.T) string {
	docs := map[string]string{}
	for _, v := range values(t, "internal/tfhosts/verdict.go", "") {
		docs[v.value] = v.doc
	}
	var rows [][]string
	for _, s := range tfhosts.Statuses() {
		rows = append(rows, []string{code(string(s)), strconv.Itoa(s.ExitCode()), docs[string(s)]})
	}
	return table([]string{"verdict", "code of `run`", "means"}, rows)
}

func eventKindsDoc(t *testing.T) string {
	var rows [][]string
	for _, v := range values(t, "internal/tfhosts/event.go", "Event") {
		rows = append(rows, []string{code(v.value), v.doc})
	}
	return table([]string{"kind", "what it is"}, rows)
}

// fieldsDoc returns a list of the JSON members of a struct.
func fieldsDoc(t *testing.T, file, name string, typ reflect.Type) string {
	var fields *ast.FieldList
	ast.Inspect(parsed(t, file), func(n ast.Node) bool {
		if spec, ok := n.(*ast.TypeSpec); ok && spec.Name.Name == name {
			fields = spec.Type.(*ast.StructType).Fields
		}
		return true
	})
	member := func(field string) string {
		f, _ := typ.FieldByName(field)
		tag, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		return tag
	}
	var b strings.Builder
	for _, field := range fields.List {
		for _, ident := range field.Names {
			if member(ident.Name) == "-" {
				continue
			}
			text := field.Doc.Text() + field.Comment.Text()
			for _, other := range reflect.VisibleFields(typ) { // Replace the names of Go fields with those of the JSON members.
				word := regexp.MustCompile(`\b` + other.Name + `\b`)
				text = word.ReplaceAllString(text, code(member(other.Name)))
			}
			f, _ := typ.FieldByName(ident.Name)
			if text = strings.TrimPrefix(text, code(member(ident.Name))+" is "); ident != field.Names[0] {
				text = ""
			}
			b.WriteString(item(member(ident.Name), []string{jsonType(f.Type)}, text))
		}
	}
	return b.String()
}

func jsonType(typ reflect.Type) string {
	switch {
	case typ == reflect.TypeFor[time.Time]():
		return "time, RFC 3339"
	case typ.Kind() == reflect.Pointer:
		return jsonType(typ.Elem())
	case typ.Kind() == reflect.Slice:
		return "list of " + jsonType(typ.Elem())
	case typ.Kind() == reflect.Map:
		return "object: name to " + jsonType(typ.Elem())
	case typ.Kind() == reflect.Struct:
		return "object " + typ.Name()
	case typ.Kind() == reflect.Bool:
		return "boolean"
	case typ.Kind() == reflect.String:
		return "text"
	}
	return "number"
}

// routesDoc returns the table in the comment of package server.
func routesDoc(t *testing.T) string {
	text := parsed(t, "backend/server/server.go").Doc.Text()
	i := strings.Index(text, "\tGET")
	if i < 0 {
		t.Fatal("the comment of package server has no table of routes")
	}
	return fenced("text", strings.ReplaceAll(text[i:], "\t", ""))
}

func answersDoc(t *testing.T) string {
	sentinels := []error{
		api.ErrNotFound, api.ErrGone, api.ErrLocked, api.ErrNotLocked, api.ErrStale, api.ErrBadRequest,
		api.ErrTooLarge, api.ErrFull, api.ErrUnauthorized, api.ErrForbidden, api.ErrUnavailable,
	}
	var rows [][]string
	for i, v := range values(t, "backend/api/api.go", "Err")[:len(sentinels)] {
		rows = append(rows, []string{strconv.Itoa(api.Status(sentinels[i])), v.doc, strconv.Itoa(api.ExitCode(sentinels[i]))})
	}
	return table([]string{"status", "means", "exit code of a run that ends with it"}, rows)
}

func usersDoc(t *testing.T) string {
	return fieldsDoc(t, "backend/server/users.go", "User", reflect.TypeFor[server.User]())
}

// sshOptionsDoc lists the OpenSSH options that ssh_opts supports, which are the cases in package
// remote.
func sshOptionsDoc(t *testing.T) string {
	names := map[string][]string{}
	for _, decl := range parsed(t, "internal/remote/sshopts.go").Decls {
		f, ok := decl.(*ast.FuncDecl)
		if !ok || f.Name.Name != "set" && f.Name.Name != "canBeIgnored" {
			continue
		}
		ast.Inspect(f.Body, func(n ast.Node) bool {
			c, ok := n.(*ast.CaseClause)
			if !ok {
				return true
			}
			for _, value := range c.List {
				names[f.Name.Name] = append(names[f.Name.Name], code(strings.Trim(value.(*ast.BasicLit).Value, `"`)))
			}
			return false
		})
	}
	accepted := names["canBeIgnored"]
	reserved := []string{"`user`", "`pubkeyauthentication`", "`pkcs11provider`", "`controlpath`", "`knownhostscommand`", "`proxyusefdpass`"}
	followed := slices.DeleteFunc(names["set"], func(name string) bool { return slices.Contains(reserved, name) })
	if len(followed) == 0 || len(accepted) == 0 {
		t.Fatalf("internal/remote/sshopts.go lists its options in another way: %v", names)
	}
	return "These options are supported: " + strings.Join(followed, ", ") + ".\n\nThese options are ignored. A value that would change the connection is an error: " +
		strings.Join(accepted, ", ") + ".\n"
}
