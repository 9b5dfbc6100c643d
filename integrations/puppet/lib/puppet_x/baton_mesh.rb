# frozen_string_literal: true

# The Puppet module and the Chef cookbook each have a copy of integrations/ruby/baton_mesh.rb. After a change of that file, run
# integrations/ci/copy.

require 'digest'
require 'fileutils'
require 'json'
require 'tempfile'

# Reads and changes a mesh with the program baton on this server.
module BatonMesh
  class Error < StandardError; end

  class << self
    # Runs baton, and returns the last JSON value that it prints. Commands that wait print their events before the result.
    def call(*arguments, input: '', **options)
      code, output, messages = execute(['-o', 'json', *arguments], input, **options)
      result = JSON.parse(output.lines.last) unless output.empty?
      return result if code.zero?

      outcome = "Rollout #{result.values_at('id', 'phase', 'reason').compact.join(': ')}" if result.is_a?(Hash) && result['phase']
      raise failure(code, messages, outcome)
    end

    # Returns the exit code, standard output and standard error of baton. The outputs go to files: a guarded command may start a
    # daemon, which would keep a pipe open for ever.
    def execute(arguments, input = '', **options)
      files = Array.new(2) { Tempfile.new('baton') }
      IO.pipe do |reader, writer|
        process = start(arguments, in: reader, out: files[0].to_io, err: files[1].to_io, **options)
        feed(reader, writer, input)
        _, status = Process.wait2(process)
        [status.exitstatus || (128 + status.termsig), *files.map { |file| File.read(file.path, encoding: 'UTF-8').scrub.strip }]
      end
    ensure
      files&.each(&:close!)
    end

    def failure(code, *texts)
      Error.new("#{texts.join("\n").strip} (baton's exit code: #{code})")
    end

    # Returns whether this server has founded a mesh or has been given a token.
    def configured?
      File.exist?(File.join(ENV.fetch('BATON_DATA_DIR', '/var/lib/baton'), 'mesh'))
    end

    # Returns all groups. A new server knows none, so that a dry run works before baton is installed.
    def groups
      configured? ? call('group', 'list') : []
    end

    def group(name)
      groups.find { |group| group['name'] == name }
    end

    private

    # Writes to a process that has started. A pipe holds less than the variables of a group.
    def feed(reader, writer, input)
      reader.close
      writer.write(input)
    rescue Errno::EPIPE
      nil # its exit code says why it has not read
    ensure
      writer.close
    end

    def start(arguments, streams)
      Process.spawn('baton', *arguments, streams)
    rescue Errno::ENOENT
      raise Error, 'baton is not on the PATH. Install its package before this resource.'
    end
  end

  # Membership of this server in the mesh.
  module Membership
    WAIT_SECONDS = 30

    # Returns whether the mesh has admitted this server. Waits for the daemon, which may have just been restarted.
    def self.member?
      return false unless BatonMesh.configured?

      WAIT_SECONDS.times do
        code, output = BatonMesh.execute(%w[status -o json])
        break if code.zero? && JSON.parse(output).values_at('node', 'refused').any?

        sleep 1
      end
      !BatonMesh.call('status')['node'].nil?
    end

    def self.join(token)
      raise Error, 'This server is in no mesh. Set token to the output of `baton token`, or found a mesh: baton init NAME' unless token

      BatonMesh.call('join', input: token)
    end
  end

  # Definition and rollout policy of a group.
  module Policy
    MILLISECONDS = { 'd' => 86_400_000, 'h' => 3_600_000, 'm' => 60_000, 's' => 1000, 'ms' => 1 }.freeze
    DEFINITION = %i[servers balancers port second_port persist].freeze

    class << self
      # Returns the settings of a group that baton has listed, under the names of the properties.
      def of(group)
        defined = group.fetch('settings', {}).slice('vars', *DEFINITION.map(&:to_s))
        group.fetch('policy').merge(group.slice('max_unavailable'), defined).compact.to_h do |key, value|
          next [key.delete_suffix('_ms').to_sym, duration("#{value}ms")] if key.end_with?('_ms')

          # No property can have the name freeze, which is a method of every Ruby object.
          [key == 'freeze' ? :freeze_windows : key.to_sym, value]
        end
      end

      # Changes the policy with one command, because baton accepts some settings only together.
      def set(group, settings)
        defined = settings.slice(*DEFINITION).reject { |_, value| value == [] }
        is_new = BatonMesh.groups.none? { |other| other['name'] == group }
        BatonMesh.call('group', 'create', *options(defined), '--', group) if defined.any? || is_new
        vars = settings.fetch(:vars, {}).map { |name, value| "--var=#{name}=#{value}" }
        BatonMesh.call('group', 'set', *options(settings.except(:vars, *DEFINITION)), *vars, '--', group)
      end

      # Returns whether a group has all of these servers, paths or vars. Further ones stay.
      def covers?(present, wanted)
        return present.is_a?(Hash) && wanted.all? { |name, value| present[name.to_s] == value.to_s } if wanted.is_a?(Hash)

        (wanted - Array(present)).empty?
      end

      def options(settings)
        names = { freeze_windows: 'freeze', balancers: 'balancer' }
        settings.map { |name, value| "--#{names.fetch(name) { name.to_s.tr('_', '-') }}=#{value == [] ? 'none' : Array(value).join(',')}" }
      end

      # Returns a duration in its largest unit, so that 60s equals 1m.
      def duration(text)
        parts = /\A(\d+) ?(ms|s|m|h|d)\z/.match(text.to_s)
        raise ArgumentError, "#{text.inspect} is not a duration such as 10s or 5m" unless parts

        total = parts[1].to_i * MILLISECONDS[parts[2]]
        unit, size = MILLISECONDS.find { |_, milliseconds| (total % milliseconds).zero? }
        total.zero? ? '0s' : "#{total / size}#{unit}"
      end

      # Returns a cap as baton reports it: first the count, then the percentage.
      def cap(value)
        value.to_s.delete(' ').split(',').sort_by { |part| part.count('%') }.join(',')
      end
    end
  end

  # A whole group: a hash, or the text that `baton group show` prints.
  class Document
    def initialize(document, name: nil, allow_removal: false)
      @name = name
      @text = document.is_a?(String) ? document : JSON.generate({ 'name' => name }.compact.merge(document.to_h.transform_keys(&:to_s)))
      @consent = ['--yes', *('--allow-removal' if allow_removal)]
    end

    # Describes what `apply` would change, or returns nil.
    def difference
      return 'create the group' unless BatonMesh.configured?

      plan = BatonMesh.call('group', 'apply', '--dry-run', '-', input: @text)
      raise Error, "The document is that of #{plan['group']}, and not of #{@name}" unless plan['group'] == @name

      keys = plan['differences'].map { |change| "#{change['key']} = #{change['after'] || 'none'}" }
      ['apply the document', *keys].join(', ') if plan['changed']
    end

    def apply
      BatonMesh.call('group', 'apply', '--prepared', *@consent, '-', input: @text)
    end

    # Returns whether this server has what its part in the group needs.
    def prepared?
      BatonMesh.configured? && !BatonMesh.call('server', 'prepare', '--file=-', '--dry-run', input: @text)['changed']
    end

    def prepare(keep_config:)
      BatonMesh.call('server', 'prepare', '--file=-', *@consent, *('--keep-config' if keep_config), input: @text)
    end
  end

  # Variables of a group. Their values reach baton on its standard input, and appear in no message.
  class Env
    ESCAPES = { '\\' => '\\\\', '"' => '\\"', '$' => '\\$', "\n" => '\\n', "\r" => '\\r' }.freeze

    def initialize(group, values, absent:, build:)
      @group = group
      @values = values
      @absent = absent
      @options = ["--group=#{group}", *("--build=#{build}" unless build.nil?)]
      raise Error, 'The name of a variable has only letters, digits and _' unless values.keys.all? { |name| name.to_s.match?(/\A\w+\z/) }
    end

    # Returns the names that would change.
    def differing
      return @values.keys.map(&:to_s) unless BatonMesh.group(@group)

      removed + (@values.empty? ? [] : BatonMesh.call('env', 'import', '--dry-run', *@options, input: dotenv)['changed'])
    end

    # Makes all changes in one rollout.
    def apply(restart:)
      gone = removed
      BatonMesh.call('env', 'unset', "--group=#{@group}", *('--no-restart' if !restart || @values.any?), '--', *gone) if gone.any?
      BatonMesh.call('env', 'import', *@options, *('--no-restart' unless restart), input: dotenv) if @values.any?
    end

    private

    def removed
      @absent & BatonMesh.call('env', 'list', "--group=#{@group}").map { |variable| variable['name'] }
    end

    def dotenv
      @values.map { |name, value| %(#{name}="#{value.to_s.gsub(/[\\"$\n\r]/, ESCAPES)}"\n) }.join
    end
  end

  # Release that a group runs.
  class Release
    def initialize(group, queue: false)
      @name = group
      @queues = queue
      @group = BatonMesh.group(group) || {}
      return unless @group['rollout']

      # The exit code of this command describes the rollout, so only a missing answer is an error.
      code, output, messages = BatonMesh.execute(['rollout', 'show', "--group=#{group}", '-o', 'json'])
      raise BatonMesh.failure(code, messages) if output.empty?

      rollout = JSON.parse(output)
      @unfinished = rollout unless rollout['restart'] || rollout['phase'] == 'done'
    end

    # Returns the version of the group, or nil before its first rollout. A group between two versions has neither of them.
    def version
      return @group['version'] if @unfinished.nil? || @unfinished['phase'] == 'rolled-back'

      "partly #{@unfinished['version']}"
    end

    def deploy(version, source:, project:, service:, timeout:)
      options = ["--group=#{@name}", "--timeout=#{timeout}"]
      return follow(options) if @unfinished && @unfinished['version'] == version

      # The source may hold newer files by now. Going back must use the release that the servers have.
      known = sequences(service || @group['service'])
      return go_back(version, options) if earlier?(version, known)

      options << '--queue' if @queues
      return BatonMesh.call('deploy', *options, '--', version) if [source, project].none? || known.key?(version)

      options << "--service=#{service}" if service
      deploy_new([*options, "--version=#{version}"], source, project)
    end

    private

    def deploy_new(options, source, project)
      raise Error, 'Set either project, which a server builds, or source' if source && project
      return BatonMesh.call('deploy', *options, chdir: project) if project && File.directory?(project)

      BatonMesh.call('deploy', *options, '--', source || project)
    end

    # Reports the end of the last rollout. A new rollout of a failed version would take a server down in every run of the agent.
    def follow(options)
      BatonMesh.call('rollout', 'show', '--wait', *options)
    rescue Error => e
      raise unless @unfinished['over']

      raise Error, "#{e.message}\nSet another version, or try this one again: baton deploy #{@unfinished['version']} -g #{@name}"
    end

    def go_back(version, options)
      # Without --to, baton turns back a rollout that is still in progress.
      in_progress = @unfinished && !@unfinished['over'] && @unfinished['previous'] == version
      BatonMesh.call('rollback', *options, *("--to=#{version}" unless in_progress))
    end

    # Returns whether the group has had this version or a newer one. `baton deploy` refuses such a version.
    def earlier?(version, known)
      return false unless known.key?(version) && @group['version']

      done = BatonMesh.call('rollout', 'list', "--group=#{@name}").select { |rollout| rollout['phase'] == 'done' }
      [@group, *done].any? { |had| known.fetch(had['version'], 0) >= known[version] }
    end

    # Returns the sequence number of each version of a service.
    def sequences(service)
      releases = BatonMesh.call('release', 'list').select { |release| release['registered'] && release['service'] == service }
      releases.to_h { |release| release.values_at('version', 'sequence') }
    end
  end

  # Command that runs under `baton guard`. A file marks the command as pending until it has succeeded: the change that asked for
  # the command happens only once, so that a later run would not ask again.
  class Guard
    def initialize(name, state_directory)
      @marker = File.join(state_directory, "baton-guard-#{Digest::SHA256.hexdigest(name)}")
    end

    def pending?
      File.exist?(@marker)
    end

    def run(command, group:, timeout:)
      FileUtils.mkdir_p(File.dirname(@marker))
      FileUtils.touch(@marker)
      words = command.is_a?(Array) ? command : ['/bin/sh', '-ec', command]
      code, *texts = BatonMesh.execute(['guard', "--timeout=#{timeout}", *("--group=#{group}" if group), '--', *words])
      raise BatonMesh.failure(code, *texts) unless code.zero?

      File.delete(@marker)
    end
  end

  # Content of /etc/baton/node.toml.
  module Config
    class << self
      def to_toml(config)
        moved = config.keys.map(&:to_s) & %w[data_dir api_socket]
        raise ArgumentError, "Remove #{moved.first} from config: the resources look for baton in /var/lib/baton" if moved.any?

        table(config, [])
      end

      private

      def table(hash, path)
        # Variables are always strings, but YAML makes a number of `port: 8000`.
        hash = hash.transform_values { |item| item.is_a?(String) ? item : value(item) } if path.values_at(0, 2) == %w[groups vars]
        tables, values = hash.partition { |_, item| item.is_a?(Hash) }
        header = path.empty? || (values.empty? && tables.any?) ? '' : "\n[#{path.join('.')}]\n"
        [header,
         *values.map { |name, item| "#{key(name)} = #{value(item)}\n" },
         *tables.map { |name, item| table(item, [*path, key(name)]) }].join
      end

      def key(name)
        name.to_s.match?(/\A[\w-]+\z/) ? name.to_s : value(name.to_s)
      end

      def value(item)
        case item
        when String then JSON.generate(item)
        when Numeric, true, false then item.to_s
        when Array then "[#{item.map { |element| value(element) }.join(', ')}]"
        else raise ArgumentError, "config cannot contain a #{item.class}: use strings, numbers, booleans, arrays and hashes"
        end
      end
    end
  end
end
