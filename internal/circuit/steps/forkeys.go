package steps

// The keys of nodes are not steps, but are read and written like the files of steps.

// FileFunctions returns the beginning of a shell script: the functions of scripts/path.sh, and write_file.
//
// write_file replaces the file $path with the output of the caller's function fill, whose SHA-256 must be $sum, and gives it
// $owner, $group and $mode. If $sum is empty, it keeps the content. $word must be unique, for the name of a temporary file.
// write_file relies on "set -e", so it must not be part of a condition.
func FileFunctions() string {
	return preamble + "receipt() { :; }\nwrite_file() (\n" + declare(map[string]string{
		"follow": "", "fallback": "0600", "was": "", "directories": "", "check": "", "inplace": "", "copies": "", "replaced": "", "restores": "",
	}) + fileScript + ")\n"
}

// ReadFiles returns a script that reads files without following links, and a function that parses its output.
func ReadFiles(paths []string) (script string, parse func(out string) ([]Reading, error)) {
	return preamble + lookAt(paths) + "set -- " + quoteAll(paths) + "\n" + readFiles,
		func(out string) ([]Reading, error) { return parseFiles(out, len(paths)) }
}

// BootUnitFunctions are the shell functions add_boot_unit and remove_boot_unit.
var BootUnitFunctions = loadScript("bootunit.sh")
