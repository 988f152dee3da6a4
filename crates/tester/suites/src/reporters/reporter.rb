# Arranges and reports the tests of RSpec, minitest and test-unit, which have no standard format. Every Ruby process
# of a suite runs this file. It requires no library, since that would choose a version before Bundler does.

module OvidReporter
  VARIABLE = "OVID_REPORTER".freeze
  EVENTS = File.join(__dir__, "events.jsonl").freeze
  # Tests may replace the method.
  CLOCK = Process.method(:clock_gettime)
  # Of minitest, by name, until the test is reported.
  FIRST_FAILURES = {}
  # order.rs writes these.
  KIND, SEED, *CHOSEN = File.binread(File.join(__dir__, "settings")).force_encoding("UTF-8").split("\0", -1)

  class << self
    # Only the outermost runner reports, since a test may start another one.
    def launch
      return unless ENV.delete(VARIABLE)

      @process = Process.pid
      @events = File.open(EVENTS, "ab")
      @events.sync = true
      emit("launch")
    end

    def begin_run(reporter, planned = 0)
      launch
      return if @reporter

      @reporter, @planned, @reported = reporter, planned, 0
      emit("begin")
      emit("plan", count: planned)
    end

    def outermost?
      @process == Process.pid && !@reporter
    end

    # The number of the order, unless the tests run as the command has it.
    def seed
      SEED.to_i unless SEED.empty?
    end

    def chosen?(name)
      KIND != "plain" || CHOSEN.empty? || CHOSEN.any? { |it| name == it || name.start_with?("#{it}[") }
    end

    # An example without a description gets one from its last expectation, which a failure may change.
    def name_of(example)
      return example.full_description unless example.metadata[:description_args].empty?

      "#{example.example_group.metadata[:full_description]} (#{example.id})"
    end

    def running?(reporter)
      reporter.equal?(@reporter) && !@has_ended
    end

    def result(name, outcome, message = "")
      @reported += 1
      @has_failure ||= outcome == "failed"
      emit("result", name: name, outcome: outcome, message: message.to_s[0, 10_000])
    end

    def end_run
      @has_ended = true
      if @reported < @planned && !@has_failure
        emit("exit", message: "The runner stopped after #{@reported} of #{@planned} tests.")
      end
      emit("end")
    end

    def emit(event, fields = {})
      return unless @process == Process.pid

      pairs = { event: event }.merge(fields).map do |key, value|
        "\"#{key}\":#{value.is_a?(Integer) ? value : "\"#{escape(value)}\""}"
      end
      pairs << "\"ns\":#{CLOCK.call(Process::CLOCK_MONOTONIC, :nanosecond)}"
      @events.write("{#{pairs.join(",")}}\n")
    end

    def escape(text)
      text.to_s.dup.force_encoding("UTF-8").scrub.gsub(/["\\\x00-\x1f]/) { |it| format("\\u%04x", it.ord) }
    end
  end

  module MinitestStart
    def autorun(*)
      OvidReporter.launch
      super
    end

    # Of several seeds, the last one counts.
    def run(arguments = [])
      OvidReporter.launch
      return super unless OvidReporter.outermost?

      OvidReporter.emit("shuffle")
      Minitest::Runnable.runnables.each { |it| it.singleton_class.prepend(MinitestChoice) }
      seed = OvidReporter.seed unless ENV.key?("SEED")
      super(seed ? ["--seed", seed.to_s, *arguments] : arguments)
    end
  end

  module MinitestChoice
    def runnable_methods
      super.select { |test| OvidReporter.chosen?("#{name}##{test}") }
    end
  end

  # A plugin such as minitest-retry reports only the last try.
  module MinitestTries
    def run
      super.tap { |result| FIRST_FAILURES["#{self.class.name}##{name}"] ||= result.to_s unless passed? || skipped? }
    end
  end

  module MinitestEvents
    def start
      OvidReporter.begin_run(self)
      super
    end

    def prerecord(owner, name)
      OvidReporter.emit("start", name: "#{owner.name}##{name}") if OvidReporter.running?(self)
      super
    end

    def record(test)
      if OvidReporter.running?(self)
        outcome = test.skipped? ? "skipped" : test.passed? ? "passed" : "failed"
        name = "#{test.respond_to?(:klass) ? test.klass : test.class.name}##{test.name}"
        failure = FIRST_FAILURES.delete(name)
        OvidReporter.result(name, failure ? "failed" : outcome, failure || (test.passed? ? "" : test.to_s))
      end
      super
    end

    def report
      OvidReporter.end_run if OvidReporter.running?(self)
      super
    end
  end

  module TestUnitEvents
    OUTCOMES = { "Failure" => "failed", "Error" => "failed", "Omission" => "skipped", "Pending" => "skipped" }.freeze

    def run(*)
      # The faults of each running test.
      @ovid_faults = {}
      OvidReporter.begin_run(self)
      super.tap { OvidReporter.end_run if OvidReporter.running?(self) }
    end

    def notify_listeners(channel, *values)
      ovid_follow(channel, values.first) if OvidReporter.running?(self)
      super
    end

    private

    def ovid_follow(channel, value)
      case channel
      when Test::Unit::TestCase::STARTED
        @ovid_faults[value] = []
        OvidReporter.emit("start", name: ovid_name(value))
      when Test::Unit::TestResult::FAULT
        return unless ovid_outcome(value)

        # The fault of a `startup` or a `shutdown` is named after its class.
        faults = @ovid_faults[value.test_name]
        faults ? faults << value : ovid_result(value.test_name, [value])
      when Test::Unit::TestCase::FINISHED
        ovid_result(value, @ovid_faults.delete(value) || [])
      end
    end

    # Turns `test(Class)` into `Class#test`. Both may contain parentheses.
    def ovid_name(name)
      name.to_s.sub(/\A(.*?)(\((?:[^()]|\g<2>)*\))\z/m) { "#{$2[1..-2]}##{$1}" }
    end

    def ovid_outcome(fault)
      OUTCOMES[fault.class.name.to_s.split("::").last]
    end

    def ovid_result(name, faults)
      fault = faults.find { |it| ovid_outcome(it) == "failed" } || faults.first
      message = fault&.long_display&.gsub(/\n *#{Regexp.escape(__FILE__)}:[^\]\n]*/, "")
      OvidReporter.result(ovid_name(name), fault ? ovid_outcome(fault) : "passed", message)
    end
  end

  module RSpecStart
    def invoke(*)
      OvidReporter.launch if (ARGV & %w[-v --version -h --help --init]).empty?
      super
    end
  end

  # A seed makes the default order random. It changes neither a group's own `order`, nor that of a flag.
  module RSpecOrder
    def ordered_example_groups
      if OvidReporter.outermost?
        order = RSpec.configuration.ordering_registry.fetch(:global).class.name
        OvidReporter.emit("shuffle") if order.end_with?("::Random")
        RSpec.configuration.seed = OvidReporter.seed if OvidReporter.seed && order.end_with?("::Random", "::Identity")
      end
      super
    end
  end

  module RSpecChoice
    def prune(examples)
      OvidReporter.outermost? ? super.select { |it| OvidReporter.chosen?(OvidReporter.name_of(it)) } : super
    end
  end

  # A plugin such as rspec-retry clears the exception before the next try.
  module RSpecTries
    attr_reader :ovid_first_failure

    def set_exception(exception)
      @ovid_first_failure ||= exception unless pending?
      super
    end
  end

  module RSpecEvents
    def start(planned, *)
      OvidReporter.begin_run(self, planned)
      super
    end

    def example_started(example)
      OvidReporter.emit("start", name: @ovid_name = example.full_description) if OvidReporter.running?(self)
      super
    end

    def example_passed(example)
      failure = example.ovid_first_failure
      ovid_result(example, failure ? "failed" : "passed", failure ? "#{example.location}\n#{failure.message}" : "")
      super
    end

    def example_pending(example)
      ovid_result(example, "skipped", example.execution_result.pending_message)
      super
    end

    def example_failed(example)
      ovid_result(example, "failed", "#{example.location}\n#{example.execution_result.exception&.message}")
      super
    end

    def finish
      OvidReporter.end_run if OvidReporter.running?(self)
      super
    end

    private

    def ovid_result(example, outcome, message)
      return unless OvidReporter.running?(self)

      name = OvidReporter.name_of(example)
      OvidReporter.emit("rename", name: @ovid_name) if name != @ovid_name
      OvidReporter.result(name, outcome, message)
    end
  end

  if ENV.key?(VARIABLE)
    name_of = Module.instance_method(:name)
    extend_runner = lambda do |owner|
      case name_of.bind(owner).call
      when "Minitest" then owner.singleton_class.prepend(MinitestStart)
      when "RSpec::Core::Runner" then owner.singleton_class.prepend(RSpecStart)
      when "Minitest::CompositeReporter" then owner.prepend(MinitestEvents)
      when "Minitest::Test" then owner.prepend(MinitestTries)
      when "Test::Unit::UI::TestRunnerMediator" then owner.prepend(TestUnitEvents)
      when "RSpec::Core::World" then owner.prepend(RSpecOrder)
      when "RSpec::Core::FilterManager" then owner.prepend(RSpecChoice)
      when "RSpec::Core::Example" then owner.prepend(RSpecTries)
      when "RSpec::Core::Reporter" then owner.prepend(RSpecEvents)
      end
    end
    # Ruby loads the libraries of its command line, as in `ruby -rminitest/autorun`, before those in RUBYOPT.
    ObjectSpace.each_object(Module).to_a.each(&extend_runner) if defined?(Minitest) || defined?(RSpec) || defined?(Test)
    TracePoint.new(:class) { |point| extend_runner.call(point.self) }.enable
  end
end
