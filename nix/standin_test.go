package nix_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

// allNixpkgs returns the replacement for nixpkgs, and also the nixpkgs in TF_HOSTS_NIXPKGS, which needs Nix 2.18 or newer.
func allNixpkgs() map[string]string {
	paths := map[string]string{"stand-in": "./testing/nixpkgs"}
	if path := os.Getenv("TF_HOSTS_NIXPKGS"); path != "" {
		paths["nixpkgs"] = path
	}
	return paths
}

// If the stand-in accepts more than nixpkgs, the other tests pass with code that fails for users.
func TestStandInIsAsStrictAsNixpkgs(t *testing.T) {
	t.Parallel()
	requireNix(t)
	const scope = `
		let
		  pkgs = import %s { system = "x86_64-linux"; };
		  fails = value: !(builtins.tryEval (builtins.deepSeq value value)).success;
		in
		with pkgs.lib;
		let
		  configOf = modules: (evalModules { inherit modules; }).config;
		  merge = type: values: (configOf ([ { options.a = mkOption { inherit type; }; } ] ++ map (a: { inherit a; }) values)).a;
		in
		[ (%s) ]`
	facts := []string{
		`fileContents (builtins.toFile "a" "a\n\n") == "a\n"`,
		`hasInfix "a+" "a+b" && !hasInfix "a+" "aa"`,
		`map escapeShellArg [ "a" "a b" "" ] == [ "a" "'a b'" "''" ]`,
		`fails (literalExpression 1)`,
		`fails (pkgs.writeText "a" { }).name`,
		`fails (configOf [ { options.a = mkOption { default = 1; }; a = 2; } ])`,
		`merge types.int [ (mkDefault 1) 2 (mkIf false 3) ] == 2`,
		`merge types.lines [ "a" "b" (mkAfter "c") ] == "b\na\nc"`,
		`fails (merge types.lines [ 1 ])`,
		`fails (merge types.raw [ 1 1 ])`,
		`fails (merge types.anything [ 1 2 ])`,
		`fails (merge types.str [ "a" "b" ])`,
		`fails (merge types.bool [ 1 ])`,
		`fails (merge types.port [ 65536 ])`,
		`fails (merge types.ints.positive [ 0 ])`,
		`fails (merge types.ints.unsigned [ (-1) ])`,
		`fails (merge types.package [ "a" ])`,
		`fails (merge (types.nullOr types.str) [ null "a" ])`,
		`fails (merge (types.listOf types.str) [ [ 1 ] ])`,
		`fails (merge (types.attrsOf types.str) [ { a = 1; } ])`,
		`fails (merge (types.submodule { }) [ { a = 1; } ])`,
	}
	for name, path := range allNixpkgs() {
		got := gjson.Parse(evaluate(t, fmt.Sprintf(scope, path, strings.Join(facts, ")\n(")))).Array()
		for i, fact := range facts {
			if !got[i].Bool() {
				t.Errorf("%s: not true: %s", name, fact)
			}
		}
	}
}
