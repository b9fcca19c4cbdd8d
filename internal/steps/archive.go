package steps

func archiveType() *Type {
	return &Type{
		Name: "archive",
		Doc:  "Unpacks an archive that is on the host, for example from a download step. Existing files are overwritten. The unpacked files belong to the user who unpacks them, and nobody else can write to them. The step does not notice later changes to the unpacked files, and leaves them on the host when you remove it. If root unpacks the archive of another user, it must not contain device files or setuid programs, and the directory must not contain links to directories outside of it.",
		Attributes: []Attribute{
			{Name: "src", Type: String, Required: true, check: checkPath, Doc: "Absolute path of the archive. A name that ends with .zip needs unzip on the host; everything else is unpacked with tar. In a directory where anybody can create files, such as /tmp, the archive must belong to root."},
			{Name: "dest", Type: String, Required: true, check: checkDirectory, Doc: "The directory to unpack into. It is created if it does not exist."},
			{Name: "creates", Type: String, Required: true, check: checkPath, Doc: "A path that exists once the archive is unpacked. While it exists, the archive is unpacked again only if you change an argument."},
		},
		subject: func(args Values) string { return "archive:" + args.Text("creates") },
		target:  func(args Values) string { return args.Text("creates") },

		want: func(s *Step) (Wanted, error) {
			return Wanted{Act: !s.Stateless && s.Prior != nil && s.isDue()}, nil
		},
		observe: each(readArchive, func(s *Step) []string { return []string{s.Args.Text("creates"), s.receiptKey()} }, parseExists),
		change: func(s *Step, _ Plan) change {
			return change{script: declare(map[string]string{"close": closeFiles}) + unpack, limit: copyLimit, args: []string{s.Args.Text("src"), s.Args.Text("dest"), s.Args.Text("creates")}}
		},
	}
}

// readArchive prints 1 if the path $1 exists, and no unpacking was interrupted. $2 names the backup of the step.
const readArchive = `look() { if exists "$1" && [ ! -e "$state_dir/backup/$2.partial" ]; then echo 1; else echo 0; fi; }
`

// closeFiles is a command that reads paths. Then only their owners can write to the files and directories there.
const closeFiles = `tr '\n' '\0' | xargs -0r /bin/sh -c 'find "$@" -prune ! -type l -exec chmod go-w {} +' sh 2>/dev/null`

var unpack = loadScript("archive/unpack.sh")
