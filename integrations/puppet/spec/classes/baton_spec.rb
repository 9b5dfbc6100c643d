# frozen_string_literal: true

require 'spec_helper'

describe 'baton' do
  it { is_expected.to compile.with_all_deps }
  it { is_expected.to contain_package('baton').with_ensure('installed') }
  it { is_expected.not_to contain_file('/etc/baton/node.toml') }

  context 'with the parameters of the guide' do
    let(:params) do
      guide = File.read(File.expand_path('../../README.md', __dir__), encoding: 'UTF-8')
      data = YAML.safe_load(guide[/```yaml\n(.*?)```/m, 1]).transform_keys { |key| key.delete_prefix('baton::') }
      data.merge('token' => sensitive('btn1.secret'))
    end

    it { is_expected.to compile.with_all_deps }
    it { is_expected.to contain_package('baton').with_provider('dpkg').that_requires('File[/var/cache/baton/baton.deb]') }
    it { is_expected.to contain_exec('install dbus for baton').that_comes_before('Package[baton]') }
    it { is_expected.to contain_file('/etc/baton/node.toml').with_mode('0600').that_notifies('Service[baton]') }
    it { is_expected.to contain_baton_member('baton').that_requires('Service[baton]') }

    it 'marks the token as sensitive' do
      expect(catalogue.resource('Baton_member[baton]').sensitive_parameters).to eq [:token]
    end
  end

  {
    %w[Debian amd64 dpkg deb] => 'baton_0.5.0-1_amd64.deb',
    %w[Debian aarch64 dpkg deb] => 'baton_0.5.0-1_arm64.deb',
    %w[RedHat x86_64 rpm rpm] => 'baton-0.5.0-1.x86_64.rpm',
    %w[Suse aarch64 rpm rpm] => 'baton-0.5.0-1.aarch64.rpm'
  }.each do |(family, architecture, provider, ending), name|
    context "with a version on #{family} for #{architecture}" do
      let(:facts) { { os: { family: family, name: family, architecture: architecture } } }
      let(:params) { { package_source: 'https://example.org/v0.5.0/', version: '0.5.0' } }

      it { is_expected.to contain_file("/var/cache/baton/baton.#{ending}").with_source("https://example.org/v0.5.0/#{name}") }
      it { is_expected.to contain_package('baton').with_provider(provider).with_source("/var/cache/baton/baton.#{ending}") }
    end
  end

  context 'with every kind of value' do
    let(:params) do
      web = { 'vars' => { 'port' => 8000, 'a.b' => 'say "hi"' }, 'second_port' => 8001, 'socket' => true, 'persist' => %w[a b] }
      { config: { 'groups' => { 'web' => web, 'worker' => {} }, 'witness' => false } }
    end

    it { is_expected.to contain_file('/etc/baton/node.toml').with_content(<<~'TOML') }
      # Puppet manages this file.
      witness = false

      [groups.web]
      second_port = 8001
      socket = true
      persist = ["a", "b"]

      [groups.web.vars]
      port = "8000"
      "a.b" = "say \"hi\""

      [groups.worker]
    TOML
  end

  context 'with another data directory' do
    let(:params) { { config: { 'data_dir' => '/srv/baton' } } }

    it { is_expected.to compile.and_raise_error(/Remove data_dir/) }
  end

  context 'with resources that need the mesh' do
    let(:post_condition) { "baton_release { 'web': version => 'v1' } baton_group { 'web': } baton_guard { 'work': command => 'true' }" }

    it { is_expected.to contain_baton_release('web').that_requires('Baton_group[web]') }
    it { is_expected.to contain_baton_group('web').that_requires('Baton_member[baton]') }
    it { is_expected.to contain_baton_guard('work').that_requires('Baton_member[baton]') }
  end

  {
    "baton_release { 'web': }" => /version is missing/,
    "baton_release { 'web': version => 1.10 }" => /must be a string/,
    "baton_guard { 'work': }" => /command is missing/,
    "baton_group { 'web': soak => 5 }" => /not a duration/,
    "baton_group { 'web': strategy => 'fast' }" => /Valid values are rolling, canary, blue-green/
  }.each do |manifest, message|
    context "with #{manifest}" do
      let(:post_condition) { manifest }

      it { expect { catalogue.to_ral }.to raise_error(message) }
    end
  end
end
