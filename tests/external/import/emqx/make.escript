#!/usr/bin/env escript
%% Makes export.tar.gz in the folder in which it is started: what `emqx ctl data export` of EMQX 5.8 makes, with mnesia and
%% erl_tar, the records of EMQX, and names and passwords that are invented. Passwords: anna `correct horse`, root `x`,
%% scram `pencil`.
-mode(compile).
-record(user_info, {user_id, password_hash, salt, is_superuser}).
-record(scram_info, {user_id, stored_key, server_key, salt, is_superuser}).
-record(emqx_acl, {who, rules}).
-record(retained_message, {topic, msg, expiry_time}).
-record(message, {id, qos = 0, from, flags = #{}, headers = #{}, topic, payload, timestamp, extra = #{}}).
-record(banned, {who, by, reason, at, until}).
-define(NAME, "emqx-export-2026-12-21-03-30-00.000").

main(_) ->
    Dir = "mnesia-of-make",
    application:set_env(mnesia, dir, Dir),
    ok = mnesia:create_schema([node()]),
    ok = mnesia:start(),
    Tables = [users(), scram_users(), rules(), bans(), banned_rules(), retained(), tokens()],
    {ok, Tar} = erl_tar:open("export.tar.gz", [write, compressed]),
    ok = erl_tar:add(Tar, <<"edition = ce\nversion = \"5.8.6\"\n">>, ?NAME "/META.hocon", []),
    {ok, Hocon} = file:read_file("cluster.hocon"),
    ok = erl_tar:add(Tar, Hocon, ?NAME "/cluster.hocon", []),
    [export(Tar, Dir, Table) || Table <- Tables],
    ok = erl_tar:close(Tar),
    mnesia:stop(),
    file:del_dir_r(Dir).

export(Tar, Dir, Table) ->
    File = filename:join(Dir, "backup"),
    {ok, Name, _} = mnesia:activate_checkpoint([{name, Table}, {min, [Table]}]),
    ok = mnesia:backup_checkpoint(Name, File),
    mnesia:deactivate_checkpoint(Name),
    ok = erl_tar:add(Tar, File, ?NAME "/mnesia/" ++ atom_to_list(Table), []).

table(Table, Record, Fields, Rows) ->
    Kind = [{type, ordered_set}, {record_name, Record}, {attributes, Fields}, {disc_copies, [node()]}],
    {atomic, ok} = mnesia:create_table(Table, Kind),
    [ok = mnesia:dirty_write(Table, Row) || Row <- Rows],
    Table.

hex(Bytes) -> list_to_binary([io_lib:format("~2.16.0b", [Byte]) || <<Byte>> <= Bytes]).

user(Name, Password, Salt, Super) ->
    Hash = hex(crypto:hash(sha256, [Salt, Password])),
    #user_info{user_id = {'mqtt:global', Name}, password_hash = Hash, salt = Salt, is_superuser = Super}.

users() ->
    table(emqx_authn_mnesia, user_info, record_info(fields, user_info), [
        user(<<"anna">>, <<"correct horse">>, <<"c2FsdA">>, false),
        user(<<"root">>, <<"x">>, <<"s$2">>, true),
        user(<<"b", 195, 188, "ro">>, <<"p", 195, 164, "ss">>, <<"3">>, false)
    ]).

scram_users() ->
    Salt = crypto:hash(md5, <<"salt">>),
    Salted = crypto:pbkdf2_hmac(sha256, <<"pencil">>, Salt, 4096, 32),
    Mac = fun(Text) -> crypto:mac(hmac, sha256, Salted, Text) end,
    Row = #scram_info{
        user_id = {'mqtt:global', <<"scram">>},
        stored_key = crypto:hash(sha256, Mac(<<"Client Key">>)),
        server_key = Mac(<<"Server Key">>),
        salt = Salt,
        is_superuser = false
    },
    Fields = [user_id, stored_key, server_key, salt, is_superuser],
    table(emqx_authn_scram_mnesia, scram_info, Fields, [Row]).

rules() ->
    table(emqx_acl, emqx_acl, record_info(fields, emqx_acl), [
        #emqx_acl{who = 0, rules = [{allow, all, subscribe, <<"public/${clientid}/#">>}]},
        #emqx_acl{who = {1, <<"anna">>}, rules = [
            {deny, all, all, <<"home/safe/#">>},
            {allow, all, {publish, [{qos, [0, 1, 2]}, {retain, all}]}, <<"home/#">>},
            {allow, subscribe, <<"old/three">>}
        ]},
        #emqx_acl{who = {2, <<"pump-7">>}, rules = [{allow, all, all, <<"home/safe/pump">>}]}
    ]).

ban(Who, Until) -> #banned{who = Who, by = <<"mgmt_api">>, reason = <<"it's a test">>, at = 1700000000, until = Until}.

bans() ->
    table(emqx_banned, banned, record_info(fields, banned), [
        ban({clientid, <<"mallory">>}, infinity),
        ban({username, <<"eve's">>}, 4000000000),
        ban({peerhost, {192, 0, 2, 7}}, infinity),
        ban({peerhost, {8193, 3512, 0, 0, 0, 0, 0, 1}}, infinity),
        ban({clientid, <<"over">>}, 1700000001)
    ]).

banned_rules() ->
    table(emqx_banned_rules, banned, record_info(fields, banned), [
        ban({peerhost_net, {{10, 0, 0, 0}, {10, 255, 255, 255}, 8}}, infinity),
        ban({clientid_re, <<"^bot">>}, infinity)
    ]).

message(Topic, Qos, Payload, Expiry, Properties) ->
    Message = #message{
        id = <<0:128>>,
        qos = Qos,
        from = <<"anna-1">>,
        flags = #{retain => true, dup => false},
        headers = #{properties => Properties, username => <<"anna">>, peerhost => {127, 0, 0, 1}},
        topic = Topic,
        payload = Payload,
        timestamp = 1700000000000
    },
    #retained_message{topic = binary:split(Topic, <<"/">>, [global]), msg = Message, expiry_time = Expiry}.

retained() ->
    Properties = #{
        'Content-Type' => <<"text/plain">>,
        'Payload-Format-Indicator' => 1,
        'Response-Topic' => <<"answers">>,
        'Correlation-Data' => <<"c-1">>,
        'Message-Expiry-Interval' => 2300000000,
        'User-Property' => [{<<"a">>, <<"1">>}, {<<"a">>, <<"2">>}]
    },
    table(emqx_retainer_message, retained_message, record_info(fields, retained_message), [
        message(<<"home/hall/temp">>, 1, <<"19">>, 0, #{}),
        message(<<"home/all">>, 2, <<"everything">>, 4000000000000, Properties),
        message(<<"home/large">>, 0, binary:copy(<<"x">>, 70000), 0, #{}),
        message(<<"home/over">>, 0, <<"expired">>, 1700000001000, #{}),
        message(<<"$SYS/brokers">>, 0, <<"emqx@127.0.0.1">>, 0, #{})
    ]).

%% A table that is left out.
tokens() ->
    table(emqx_app, emqx_app, [name, api_key], [{emqx_app, <<"ci">>, <<"key">>}]).
