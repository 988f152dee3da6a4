# Reports each test point that TAP::Harness reads, as under `prove`, `make test` and `./Build test`. Every Perl process
# of a suite loads this file, so it loads almost nothing itself. reporters.rs reads the events.
#
# A point is named by its file and its number, because descriptions often contain ports and temporary paths. The next
# point of a file counts as running since the file's start, so it is the one that fails if the file dies or hangs.
package OvidReporter;
use strict;

my ($folder) = __FILE__ =~ m{(.*)/};
@INC = grep { $_ ne $folder } @INC;
my ($process, $events, @chosen);
# The state of each file that runs, by its parser.
my %runs;

# The harness inherits this method. Defining it ahead of the harness needs no hook in @INC, which programs would see.
sub TAP::Harness::_make_callback {
    my (undef, $event, @arguments) = @_;
    begin_run() if !$process && delete $ENV{OVID_REPORTER};
    if ($process) {
        leave_out(@arguments) if $event eq 'parser_args';
        begin_file(@arguments) if $event eq 'made_parser';
        end_file($arguments[1]) if $event eq 'after_test';
    }
    goto &TAP::Base::_make_callback;
}

sub begin_run {
    $process = $$;
    $ENV{PERL5OPT} =~ s/-I\Q$folder\E -MOvidReporter ?//g;
    delete $ENV{PERL5OPT} if $ENV{PERL5OPT} eq '';
    open $events, '>>:raw', "$folder/events.jsonl" or die "cannot report to ovid: $!";
    open my $settings, '<:raw', "$folder/settings" or die "cannot read ovid's settings: $!";
    my ($kind, undef, @names) = split /\0/, do { local $/; <$settings> };
    @chosen = @names if $kind eq 'plain';
    copy_diagnostics();
    emit('begin');
}

END {
    if ($process) {
        # After `Bail out!`, the harness abandons the files that run in parallel.
        expect($_, undef) for values %runs;
        emit('end');
    }
}

# A test explains a failure on its standard error, which the harness passes on to its own while it waits for a line.
sub copy_diagnostics {
    require TAP::Parser::Iterator::Process;
    my $next = \&TAP::Parser::Iterator::Process::next_raw;
    my $errors = *STDERR{IO};
    local $^W;
    *TAP::Parser::Iterator::Process::next_raw = sub {
        local *STDERR;
        tie *STDERR, __PACKAGE__, $errors, \$_[0]{ovid_errors};
        return $next->(@_);
    };
}

sub TIEHANDLE {
    my ($class, $errors, $copy) = @_;
    return bless { errors => $errors, copy => $copy }, $class;
}

sub PRINT {
    my ($self, @texts) = @_;
    ${ $self->{copy} } .= join '', @texts;
    substr ${ $self->{copy} }, 0, -100_000, '' if length ${ $self->{copy} } > 200_000;
    return print { $self->{errors} } @texts;
}

sub has_chosen {
    my ($file) = @_;
    return !@chosen || grep { $_ eq $file || index($_, "$file\[") == 0 } @chosen;
}

sub leave_out {
    my ($arguments, $job) = @_;
    %$arguments = (tap => "1..0 # SKIP not chosen\n") if !has_chosen($job->[1]);
}

sub begin_file {
    my ($parser, $job) = @_;
    return if !has_chosen($job->[1]);
    my $run = $runs{$parser} = { file => $job->[1], began => now(), failures => [] };
    $run->{iterator} = $parser->_iterator;
    expect($run, 1);
    $parser->callback(test => sub { take_point($run, @_) });
    $parser->callback(plan => sub { take_plan($run, $_[0]->tests_planned) });
    $parser->callback(bailout => sub { emit('error', message => 'Bail out! ' . $_[0]->explanation) });
}

# Says which point of a file runs now, if any.
sub expect {
    my ($run, $number) = @_;
    emit('rename', name => $run->{running}) if defined $run->{running};
    $run->{running} = $number && "$run->{file}\[$number]";
    emit('start', name => $run->{running}, ns => $run->{began}) if $number;
}

sub take_plan {
    my ($run, $planned) = @_;
    $run->{planned} = $planned;
    expect($run, $planned) if $planned && ($run->{count} || 0) >= $planned;
}

sub take_point {
    my ($run, $point) = @_;
    my $count = ++$run->{count};
    my $name = "$run->{file}\[$count]";
    if (!$point->is_ok) {
        push @{ $run->{failures} }, [$name, $point];
        emit('stop', name => $name, outcome => 'failed', message => $point->raw);
    }
    elsif (!@chosen || grep { $_ eq $name || $_ eq $run->{file} } @chosen) {
        my $outcome = $point->has_directive ? 'skipped' : 'passed';
        emit('result', name => $name, outcome => $outcome, message => $point->explanation);
    }
    expect($run, $count == ($run->{planned} || 0) ? $count : $count + 1);
}

sub end_file {
    my ($parser) = @_;
    my $run = delete $runs{$parser} or return;
    my $errors = $run->{iterator}{ovid_errors} // '';
    for my $failure (@{ $run->{failures} }) {
        my ($name, $point) = @$failure;
        my $description = $point->description =~ s/^- //r;
        # Those of its subtests are indented, and come first.
        my ($own) = $errors =~ /((?:^ +#.*\n+)*^# +Failed test '\Q$description\E'.*\n(?:#(?! +Failed test).*\n)*)/m;
        fail($name, $own // $errors, $point->raw);
    }
    if ($parser->has_problems && !@{ $run->{failures} }) {
        my $signal = $parser->wait & 127;
        my $how = $signal ? "was killed by signal $signal" : 'gave exit status ' . ($parser->exit || 0);
        fail($run->{running}, $errors, join "\n", $parser->parse_errors, "$run->{file} $how.");
    }
    elsif (my $reason = $parser->skip_all) {
        emit('result', name => $run->{file}, outcome => 'skipped', message => $reason);
    }
    expect($run, undef);
}

sub fail {
    my ($name, $errors, $summary) = @_;
    emit('result', name => $name, outcome => 'failed', message => substr "$errors\n$summary", -10_000);
}

# The harness has loaded the module, if it is installed.
sub now {
    return 'null' if !defined &Time::HiRes::clock_gettime;
    return sprintf '%.0f', 1e9 * Time::HiRes::clock_gettime(Time::HiRes::CLOCK_MONOTONIC());
}

sub emit {
    my ($event, %fields) = @_;
    return if $$ != $process;
    my $line = qq({"event":"$event","ns":) . (delete $fields{ns} // now());
    for my $key (sort keys %fields) {
        my $text = $fields{$key} // '';
        utf8::encode($text) if utf8::is_utf8($text);
        $text =~ s/(["\\\x00-\x1f])/sprintf '\u%04x', ord $1/ge;
        $line .= qq(,"$key":"$text");
    }
    syswrite $events, "$line}\n";
}

1;
