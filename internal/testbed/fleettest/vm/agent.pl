# Runs the commands of Host.Exec in a virtual machine. It needs neither the network nor sshd, only a serial port of virtio.
# A request is the line "ID ARGV_BYTES STDIN_BYTES", the arguments with a zero byte after each, and stdin.
# An answer is the line "ID EXIT_CODE STDOUT_BYTES STDERR_BYTES", stdout and stderr.
my ($device) = glob "/dev/vport*p1";
open my $port, "+<", $device or die "opening $device: $!";
$ENV{TMPDIR} = "/run";
$SIG{CHLD} = "IGNORE";

sub take {
	my ($size, $data) = (shift, "");
	sysread $port, $data, $size - length $data, length $data or die "reading: $!" while length $data < $size;
	return $data;
}

while (1) {
	my $line = "";
	$line .= take(1) until $line =~ /\n/;
	my ($id, @sizes) = split " ", $line;
	my ($argv, $stdin) = map { take($_) } @sizes;
	next if fork // die "forking: $!";

	$SIG{CHLD} = "DEFAULT";
	my ($in, $out, $err) = map { open my $file, "+>", undef or die "creating a file: $!"; $file } 1 .. 3;
	print $in $stdin;
	seek $in, 0, 0;
	open STDIN, "<&", $in;
	open STDOUT, ">&", $out;
	open STDERR, ">&", $err;
	my @argv = $argv =~ /([^\0]*)\0/g;
	system { $argv[0] } @argv;
	my $code = $? & 127 ? -1 : $? >> 8;
	my @texts = map { seek $_, 0, 0; local $/; readline($_) // "" } $out, $err;
	my $answer = join(" ", $id, $code, map { length } @texts) . "\n" . join "", @texts;
	open my $lock, ">", "/run/fleettest-agent.lock" or die "locking: $!";
	flock $lock, 2;
	substr $answer, 0, syswrite($port, $answer) // die("writing: $!"), "" while length $answer;
	exit;
}
